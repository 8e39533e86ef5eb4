"""Provides `sys.argv` for a user's script, and refuses arguments that the script never reads."""

import atexit
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from convoy_worker.script.refusals import Refuse

HYDRA_FOLDER = "hydra.run.dir="


def create_hydra_folder(arguments: list[str], script: Path) -> Path | None:
    """A temporary output folder, if the script uses Hydra. By default, each worker would create one
    beside the script, which would become part of the next job's code, and fail in a sandbox.
    """
    if b"hydra.main" not in script.read_bytes():
        return None
    # Keep a folder that the user has chosen. Hydra's overrides may begin with "+" or "++".
    if any(word.lstrip("+").startswith(HYDRA_FOLDER) for word in arguments):
        return None
    folder = tempfile.mkdtemp(prefix="convoy-hydra-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return Path(folder)


def with_hydra_folder(arguments: list[str], folder: Path | None) -> list[str]:
    if folder is None:
        return arguments
    # Hydra requires its `key=value` overrides to be adjacent, so insert this one before the first.
    index = next(
        (index for index, word in enumerate(arguments) if "=" in word and not word.startswith("-")),
        len(arguments),
    )
    return [*arguments[:index], f"{HYDRA_FOLDER}'{folder}'", *arguments[index:]]


class CommandLine(list[str]):
    """A `sys.argv` that records whether its arguments have been read."""

    is_read = False

    def __getitem__(self, index: Any) -> Any:
        # Reading only the program's name does not count, since libraries do that.
        self.is_read |= index != 0
        return super().__getitem__(index)

    def __iter__(self) -> Iterator[str]:
        self.is_read = True
        return super().__iter__()

    def __contains__(self, word: object) -> bool:
        self.is_read = True
        return super().__contains__(word)

    def __reduce_ex__(self, _protocol: object) -> tuple[Any, ...]:
        """Pickles as a plain list, since a spawned process gets `sys.argv` but not this class."""
        return list, (self.copy(),)

    def refuse_if_unread(self, refuse: Refuse) -> None:
        """Call once the script has built its data and its model."""
        if len(self) > 1 and not self.is_read:
            refuse(
                "unread_arguments",
                "the script has not read its command line, so python.arguments has no effect",
                'parse the arguments outside `if __name__ == "__main__":`, because Convoy skips '
                "that block unless python.main = true",
                "or remove python.arguments",
            )

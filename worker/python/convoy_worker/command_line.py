"""The script's `sys.argv`, which notices whether the script reads its arguments."""

import atexit
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

UNREAD_WARNING = (
    "the script has not read its command line, so python.arguments has no effect: "
    'parse it outside `if __name__ == "__main__":`, which Convoy runs only with python.main'
)
HYDRA_FOLDER = "hydra.run.dir="


def with_hydra_folder(arguments: list[str], script: Path) -> list[str]:
    """Hydra would write a folder beside the script for each worker. That would become part of the
    next job's code, and fail in a sandbox.
    """
    if b"hydra.main" not in script.read_bytes() or any(word.lstrip("+").startswith(HYDRA_FOLDER) for word in arguments):
        return arguments
    folder = tempfile.mkdtemp(prefix="convoy-hydra-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    # Hydra needs its overrides side by side.
    index = next((index for index, word in enumerate(arguments) if "=" in word and not word.startswith("-")), len(arguments))
    return [*arguments[:index], f"{HYDRA_FOLDER}'{folder}'", *arguments[index:]]


class CommandLine(list[str]):
    is_read = False

    def __getitem__(self, index: Any) -> Any:
        # Libraries ask for the name of the program.
        self.is_read |= index != 0
        return super().__getitem__(index)

    def __iter__(self) -> Iterator[str]:
        self.is_read = True
        return super().__iter__()

    def __contains__(self, word: object) -> bool:
        self.is_read = True
        return super().__contains__(word)

    def __reduce_ex__(self, _protocol: object) -> tuple[Any, ...]:
        """A spawned process gets `sys.argv`, and can't import this class."""
        return list, (self.copy(),)

    def warnings(self) -> list[str]:
        """Call once the script has built its data and its model."""
        return [UNREAD_WARNING] if len(self) > 1 and not self.is_read else []

"""Keeps the files that hooks have written during training, such as a log of the epochs. The rest of
the script runs the script's start and the start hooks again, which may empty those files.
"""

import contextlib
import os
import sys
from pathlib import Path
from typing import Any

# The contents are held in memory. More than this is likely data that the script prepares again.
MAX_KEPT_BYTES = 256 << 20


class TrainingFiles:
    def __init__(self) -> None:
        # What each emptied file had before.
        self.contents: dict[Path, bytes] = {}
        self.kept_bytes = 0
        self.is_watching = False

    def watch(self) -> None:
        self.is_watching = True
        sys.addaudithook(self.on_audit_event)

    def on_audit_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if not self.is_watching or event != "open":
            return
        name, _mode, flags = arguments
        if isinstance(name, int) or not flags & os.O_TRUNC:
            return
        with contextlib.suppress(OSError):
            path = Path(os.path.abspath(os.fsdecode(name)))
            is_new = path.is_file() and path not in self.contents
            if is_new and self.kept_bytes + path.stat().st_size <= MAX_KEPT_BYTES:
                self.contents[path] = path.read_bytes()
                self.kept_bytes += len(self.contents[path])

    def restore(self, job: str) -> list[str]:
        """Stops watching, and restores each file that now has only its beginning, such as a header.
        Any other file that has become shorter is saved under another name. Returns warnings.
        """
        self.is_watching = False
        contents, self.contents = self.contents, {}
        warnings = []
        for path, earlier in contents.items():
            if not path.is_file() or path.stat().st_size >= len(earlier):
                continue
            copy = path.with_name(f"{path.name}.{job}")
            if earlier.startswith(path.read_bytes()) and not is_open(path):
                path.write_bytes(earlier)
                warnings.append(f"the script has emptied {path}, so its content was put back")
            elif not copy.exists():
                copy.write_bytes(earlier)
                warnings.append(
                    f"the script has overwritten {path}; its earlier content is in {copy}"
                )
        return warnings


def is_open(path: Path) -> bool:
    descriptors = Path("/proc/self/fd").iterdir()
    return os.path.realpath(path) in map(os.path.realpath, descriptors)

"""Copies the files that a Trainer's hooks write into the job's output folder. From there they are
fetched, uploaded and moved with the job, whereas the originals exist only on this node.

The preloaded library logs the written paths, including those of libraries in C.
"""

import contextlib
import os
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

from convoy_worker.process.errors import Code
from convoy_worker.process.memfd import LIBC, memfd_create
from convoy_worker.process.warning_log import Warn
from convoy_worker.script.overlay import is_exempt, is_within
from convoy_worker.training.reports import OUTPUT_FOLDER, replacing_file

FOLDER = OUTPUT_FOLDER.absolute() / "hook-files"
# Between checkpoints, copying takes at most this share of the time.
MAX_TIME_SHARE = 0.02
# safetensors writes a file with this prefix, and renames it without libc.
TEMPORARY_PREFIX = ".tmp"
DESCRIPTORS = Path("/proc/self/fd")


class WriteLog:
    """Lists the files that this process writes. Its forks load data, and write only caches."""

    def __init__(self) -> None:
        self.descriptor = memfd_create("convoy-writes")
        LIBC.convoy_log_writes(os.fsencode(DESCRIPTORS / str(self.descriptor)))
        os.register_at_fork(after_in_child=lambda: LIBC.convoy_log_writes(b""))

    def take_paths(self) -> Iterator[Path]:
        """The paths since the previous call."""
        if os.fstat(self.descriptor).st_size == 0:
            return
        with open(os.dup(self.descriptor), "rb") as log:
            # Emptying the log instead would lose what another thread adds meanwhile.
            empty = memfd_create("convoy-writes")
            os.dup2(empty, self.descriptor, inheritable=False)
            os.close(empty)
            names = set(log.read().split(b"\0")) - {b""}
        for name in names:
            path = Path(os.path.abspath(os.fsdecode(name)))
            if path.name.startswith(TEMPORARY_PREFIX):
                yield from path.parent.glob("*.safetensors")
            # A folder is logged if it was renamed.
            yield from path.rglob("*") if path.is_dir() else [path]


class HookCopies:
    def __init__(self, targets: dict[Path, Path], own_folders: list[Path], warn: Warn) -> None:
        """`targets` has the subfolder of `FOLDER` for each folder whose files are copied. Of nested
        folders, the first one counts. `own_folders` have Convoy's files.
        """
        self.targets = {Path(os.path.abspath(root)): name for root, name in targets.items()}
        self.own_folders = [Path(os.path.abspath(folder)) for folder in own_folders]
        self.warn = warn
        self.log = WriteLog()
        # The modification time and size that each written file had when it was last copied.
        self.versions: dict[Path, tuple[int, int] | None] = dict.fromkeys(files_being_written())
        self.due_time = 0.0

    def update_if_due(self) -> None:
        if time.monotonic() >= self.due_time:
            self.update()

    def update(self) -> None:
        start = time.monotonic()
        for path in self.log.take_paths():
            self.versions.setdefault(path, None)
        for path in list(self.versions):
            try:
                self.update_copy(path)
            except OSError as error:
                self.warn(
                    Code.FILE_ACCESS,
                    f"a file of a hook could not be copied to {FOLDER}: {error.strerror}",
                    "make space there, or `convoy fetch --files` will lack it",
                )
        self.due_time = start + (time.monotonic() - start) / MAX_TIME_SHARE

    def update_copy(self, path: Path) -> None:
        copy = self.copy_of(path)
        if copy is None:
            del self.versions[path]
        elif not path.is_file():
            copy.unlink(missing_ok=True)
            del self.versions[path]
        else:
            # Another worker's hook may delete the file at any time.
            with contextlib.suppress(FileNotFoundError):
                self.copy_if_changed(path, copy)

    def copy_if_changed(self, path: Path, copy: Path) -> None:
        status = path.stat()
        version = (status.st_mtime_ns, status.st_size)
        if version != self.versions[path]:
            with replacing_file(copy) as temporary:
                shutil.copyfile(path, temporary)
            self.versions[path] = version

    def copy_of(self, path: Path) -> Path | None:
        is_own = any(is_within(path, folder) for folder in self.own_folders)
        if is_own or "__pycache__" in path.parts or path.is_dir():
            return None
        for root, name in self.targets.items():
            if is_within(path, root) and not is_exempt(path, root):
                return FOLDER / name / path.relative_to(root)
        return None


def files_being_written() -> Iterator[Path]:
    """The files that the script has opened before its training call, such as a log."""
    for link in DESCRIPTORS.iterdir():
        with contextlib.suppress(FileNotFoundError):
            # A link has the permissions with which its file was opened. The standard streams lead
            # to Convoy's logs.
            if int(link.name) > 2 and link.lstat().st_mode & 0o200:
                yield link.readlink()

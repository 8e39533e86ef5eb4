"""Copies the files that a Trainer's hooks write into the job's output folder. From there they are
fetched, uploaded and moved with the job, whereas the originals exist only on this node.

The preloaded library logs the written paths, including those of libraries in C.
"""

import contextlib
import errno
import glob
import os
import shutil
import stat
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from convoy_worker.process.errors import Code
from convoy_worker.process.memfd import LIBC, memfd_create
from convoy_worker.process.warning_log import Warn
from convoy_worker.script.overlay import exempt_folders, is_exempt, is_within
from convoy_worker.training.reports import OUTPUT_FOLDER, replacing_file

FOLDER = OUTPUT_FOLDER.absolute() / "hook-files"
# Between checkpoints, copying takes at most this share of the time.
MAX_TIME_SHARE = 0.02
# safetensors writes a file with this prefix, and renames it without libc.
TEMPORARY_PREFIX = ".tmp"
DESCRIPTORS = Path("/proc/self/fd")
# This module is imported before the script.
PROCESS_START = time.time()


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
            yield path
            # A folder is logged if it was renamed.
            yield from files_below(path)
            if path.name.startswith(TEMPORARY_PREFIX):
                yield from map(Path, glob.glob(f"{glob.escape(str(path.parent))}/*.safetensors"))


class HookCopies:
    def __init__(self, targets: dict[Path, Path], own_folders: list[Path], warn: Warn) -> None:
        """`targets` has the subfolder of `FOLDER` for each folder whose files are copied. Of nested
        folders, the first one counts. `own_folders` have Convoy's files.
        """
        self.targets = {Path(os.path.abspath(root)): name for root, name in targets.items()}
        self.own_folders = [Path(os.path.abspath(folder)) for folder in own_folders]
        self.exempt = exempt_folders()
        self.warn = warn
        self.log = WriteLog()
        # The written file that each copy follows.
        self.originals: dict[Path, Path] = {}
        self.follow(open_logs())
        self.follow(self.copied_files())
        self.due_time = 0.0

    def follow(self, paths: Iterable[Path]) -> None:
        for path in paths:
            copy = self.copy_of(path)
            if copy and not (os.path.islink(path) or os.path.isdir(path)):
                self.originals.setdefault(copy, path)

    def copied_files(self) -> Iterator[Path]:
        """This worker's hooks may delete what another has written. A copy without an original
        stays, since it may have come from another node.
        """
        for root, name in self.targets.items():
            for copy in files_below(FOLDER / name):
                path = root / copy.relative_to(FOLDER / name)
                if os.path.isfile(path):
                    yield path

    def update_if_due(self) -> None:
        if time.monotonic() >= self.due_time:
            self.update()

    def update(self) -> None:
        start = time.monotonic()
        self.follow(self.log.take_paths())
        self.follow(self.copied_files())
        for copy, path in list(self.originals.items()):
            try:
                if path.is_file():
                    update_copy(path, copy)
                else:
                    copy.unlink(missing_ok=True)
                    del self.originals[copy]
            except FileNotFoundError:
                # Another worker's hook has deleted the file meanwhile.
                continue
            except OSError as error:
                self.warn(
                    Code.FILE_ACCESS,
                    f"a file of a hook could not be copied to {FOLDER}: {error.strerror}",
                    "make space there, or `convoy fetch --files` will lack it",
                )
        self.due_time = start + (time.monotonic() - start) / MAX_TIME_SHARE

    def copy_of(self, path: Path) -> Path | None:
        is_own = any(is_within(path, folder) for folder in self.own_folders)
        if is_own or "__pycache__" in path.parts:
            return None
        for root, name in self.targets.items():
            if is_within(path, root) and not is_exempt(path, root, self.exempt):
                return FOLDER / name / path.relative_to(root)
        return None


def update_copy(path: Path, copy: Path) -> None:
    """A copy gets its original's time, so the workers of a node don't repeat each other's work."""
    status = path.stat()
    # This is an earlier job's file, or an input such as a database, which is opened for writing.
    if status.st_mtime < PROCESS_START:
        return
    if copy.exists():
        copied = copy.stat()
        if (copied.st_mtime_ns, copied.st_size) == (status.st_mtime_ns, status.st_size):
            return
    with replacing_file(copy) as temporary:
        # The job's checkpoints need the rest.
        if status.st_size > shutil.disk_usage(temporary.parent).free // 2:
            raise OSError(errno.ENOSPC, "it would take more than half of the free space")
        shutil.copyfile(path, temporary)
        os.utime(temporary, ns=(status.st_atime_ns, status.st_mtime_ns))


def files_below(folder: Path) -> Iterator[Path]:
    """Follows no links, and ignores folders that vanish."""
    if not os.path.islink(folder):
        for parent, _, names in os.walk(folder):
            yield from (Path(parent, name) for name in names)


def open_logs() -> Iterator[Path]:
    """The files that the script has opened only for writing, before its training call."""
    for link in DESCRIPTORS.iterdir():
        with contextlib.suppress(FileNotFoundError):
            # A link has the permissions with which its file was opened.
            access = link.lstat().st_mode & (stat.S_IRUSR | stat.S_IWUSR)
            # The standard streams lead to Convoy's logs.
            if access == stat.S_IWUSR and int(link.name) > 2:
                yield link.readlink()

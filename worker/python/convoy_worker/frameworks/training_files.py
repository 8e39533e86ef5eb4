"""Keeps the files that hooks have written during training, such as a log of the epochs. The rest of
the script runs the script's start and the start hooks again, which may empty or delete those files.

A file gets a *backup* on disk just before that. If the process is killed, the next one finds it.
"""

import contextlib
import os
import shutil
import sys
import threading
import time
from pathlib import Path
from typing import Any

# More than this is likely data that the script prepares again.
MAX_KEPT_BYTES = 256 << 20


class TrainingFiles:
    def __init__(self, backups: Path, deleted: Path) -> None:
        # Has the backups, under the absolute paths of their files.
        self.backups = backups
        # Gets the backups of the files that stay deleted.
        self.deleted = deleted
        self.script_folder = Path.cwd()
        self.started = time.time()
        self.kept_bytes = 0
        # The files that this process has created, which have nothing from training.
        self.created: set[Path] = set()
        # A loader's process inherits the hook, but never restores.
        self.watching_pid: int | None = None

    def watch(self) -> None:
        self.watching_pid = os.getpid()
        sys.addaudithook(self.on_audit_event)

    def on_audit_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event not in ("open", "os.remove") or self.watching_pid != os.getpid():
            return
        with contextlib.suppress(OSError):
            if event == "os.remove":
                self.before_removal(*arguments)
                return
            name, _mode, flags = arguments
            if flags & os.O_TRUNC and not isinstance(name, int):
                self.before_emptying(Path(os.path.abspath(os.fsdecode(name))))

    def before_emptying(self, path: Path) -> None:
        if not path.exists():
            self.created.add(path)
        elif path not in self.created:
            self.back_up(path)

    def before_removal(self, name: str | bytes, descriptor: int) -> None:
        """Skips the script's temporary files, and the caches of libraries."""
        folder = "" if descriptor == -1 else os.readlink(f"/proc/self/fd/{descriptor}")
        path = Path(os.path.abspath(os.path.join(folder, os.fsdecode(name))))
        if path.is_relative_to(self.script_folder) and not path.is_symlink():
            self.back_up(path, only_if_old=True)

    def back_up(self, path: Path, only_if_old: bool = False) -> None:
        backup = self.backups / path.relative_to(path.anchor)
        if not path.is_file() or backup.exists() or path.is_relative_to(self.backups):
            return
        # If the file is also part of the job's code, a mere read would get its pinned version.
        with path.open("r+b") as file:
            status = os.fstat(file.fileno())
            if only_if_old and status.st_ctime > self.started:
                return
            if not 0 < status.st_size <= MAX_KEPT_BYTES - self.kept_bytes:
                return
            self.kept_bytes += status.st_size
            content = file.read()
        backup.parent.mkdir(parents=True, exist_ok=True)
        partial = self.backups.with_name(f"backup-{threading.get_native_id()}.partial")
        partial.write_bytes(content)
        partial.rename(backup)

    def restore(self, job: str) -> list[str]:
        """Stops watching, and restores each file that now has only its beginning, such as a header.
        Any other file that has become shorter or is gone is saved under another name. Returns
        warnings.
        """
        self.watching_pid = None
        warnings = []
        deleted_files = []
        for backup in sorted(filter(Path.is_file, self.backups.rglob("*"))):
            path = "/" / backup.relative_to(self.backups)
            if path.is_file():
                warnings += restore_shortened(path, backup, job)
            elif path.is_relative_to(self.script_folder):
                copy = self.deleted / path.relative_to(self.script_folder)
                copy.parent.mkdir(parents=True, exist_ok=True)
                if not copy.exists():
                    backup.rename(copy)
                    deleted_files.append(path)
        shutil.rmtree(self.backups, ignore_errors=True)
        if deleted_files:
            warnings.append(
                f"the script has deleted files such as {deleted_files[0]}, which may be from "
                f"training; copies are in {self.deleted}"
            )
        return warnings


def restore_shortened(path: Path, backup: Path, job: str) -> list[str]:
    """Returns a warning if the file has become shorter than its backup."""
    if path.stat().st_size >= backup.stat().st_size:
        return []
    earlier = backup.read_bytes()
    if earlier.startswith(path.read_bytes()) and not is_open(path):
        path.write_bytes(earlier)
        return [f"the script has emptied {path}, so its content was put back"]
    copy = path.with_name(f"{path.name}.{job}")
    if copy.exists():
        return []
    copy.write_bytes(earlier)
    return [f"the script has overwritten {path}; its earlier content is in {copy}"]


def is_open(path: Path) -> bool:
    descriptors = Path("/proc/self/fd").iterdir()
    return os.path.realpath(path) in map(os.path.realpath, descriptors)

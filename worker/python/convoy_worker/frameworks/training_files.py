"""Keeps the files that hooks have written during training, such as a log of the epochs. The rest of
the script runs the script's start and the start hooks again, which may overwrite or delete them.

A file gets a *backup* on disk just before that. If the process is killed, the next one finds it.
"""

import contextlib
import itertools
import os
import re
import shutil
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, BinaryIO

from convoy_worker.patches import finishing as patches
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.import_watch import ImportWatch

# Libraries rewrite and delete their own files in these folders.
CACHE_FOLDER = re.compile(r"/(__pycache__|\.cache/(huggingface|matplotlib|torch|wandb))/")
# Files are compared in portions, since a model may not fit into memory twice.
PORTION_BYTES = 1 << 20


class TrainingFiles:
    def __init__(self, backups: Path, deleted: Path) -> None:
        # Has the backups, under the absolute paths of their files.
        self.backups = backups
        # Gets the backups of the files that stay deleted.
        self.deleted = deleted
        self.script_folder = Path.cwd()
        self.started = time.time()
        # The files that this process has created, which have nothing from training.
        self.created: set[Path] = set()
        # A loader's process inherits the hook, but never restores.
        self.watching_pid: int | None = None

    def watch(self) -> None:
        self.watching_pid = os.getpid()
        sys.addaudithook(self.on_audit_event)
        patches.TORCH_BACKUP.wrap(lambda _name, write: self.watched(write, path_index=0))
        ImportWatch(patches.SAFETENSORS_BACKUP.modules, self.watch_safetensors).start()

    def watch_safetensors(self, _module: str) -> None:
        patches.SAFETENSORS_BACKUP.wrap(lambda _name, write: self.watched(write, path_index=1))

    def watched(self, write: Callable[..., Any], path_index: int) -> Callable[..., Any]:
        """Wraps a function that writes a file without an audit event."""

        def back_up_and_write(*arguments: Any, **options: Any) -> Any:
            name = arguments[path_index] if path_index < len(arguments) else None
            if self.watching_pid == os.getpid() and isinstance(name, str | os.PathLike):
                self.before_emptying(absolute_path(name))
            return write(*arguments, **options)

        return back_up_and_write

    def on_audit_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event not in ("open", "os.remove", "os.rename") or self.watching_pid != os.getpid():
            return
        if event == "os.remove":
            self.before_removal(absolute_path(*arguments))
        elif event == "os.rename":
            _source, name, _source_descriptor, descriptor = arguments
            self.before_emptying(absolute_path(name, descriptor))
        else:
            name, _mode, flags = arguments
            if flags & os.O_TRUNC and not isinstance(name, int):
                self.before_emptying(absolute_path(name))

    def before_emptying(self, path: Path) -> None:
        if not os.path.exists(path):
            self.created.add(path)
        elif path not in self.created:
            self.back_up(path)

    def before_removal(self, path: Path) -> None:
        """Skips the script's temporary files."""
        if not os.path.islink(path):
            self.back_up(path, only_if_old=True)

    def back_up(self, path: Path, only_if_old: bool = False) -> None:
        """If the backup can't be written, that error stops the call that would lose the file."""
        backup = self.backups / path.relative_to(path.anchor)
        is_cached = CACHE_FOLDER.search(f"/{self.short_path(path)}")
        if is_cached or path.is_relative_to(self.backups):
            return
        if not os.path.isfile(path) or backup.exists():
            return
        file = open_original(path)
        if file is None:
            return
        with file:
            status = os.fstat(file.fileno())
            if not status.st_size or (only_if_old and status.st_ctime > self.started):
                return
            backup.parent.mkdir(parents=True, exist_ok=True)
            # A file that is being deleted no longer changes, so it needs no copy.
            if only_if_old:
                with contextlib.suppress(OSError):
                    return os.link(path, backup)
            require_space(path, status.st_size, self.backups)
            partial = self.backups.with_name(f"backup-{threading.get_native_id()}.partial")
            self.created.add(partial)
            with partial.open("wb") as copy:
                shutil.copyfileobj(file, copy)
        partial.rename(backup)

    def short_path(self, path: Path) -> Path:
        is_in_folder = path.is_relative_to(self.script_folder)
        return path.relative_to(self.script_folder if is_in_folder else path.anchor)

    def restore(self, job: str) -> list[str]:
        """Stops watching, and restores each file that now has only its beginning, such as a header.
        Any other file that has lost content or is gone is saved under another name. Returns
        warnings.
        """
        self.watching_pid = None
        warnings = []
        deleted_files = []
        for backup in sorted(filter(Path.is_file, self.backups.rglob("*"))):
            path = "/" / backup.relative_to(self.backups)
            if path.is_file():
                warnings += restore_overwritten(path, backup, job)
            elif keep(backup, self.deleted / self.short_path(path)):
                deleted_files.append(path)
        shutil.rmtree(self.backups, ignore_errors=True)
        if deleted_files:
            warnings.append(
                f"the script has deleted files such as {deleted_files[0]}, which may be from "
                f"training; copies are in {self.deleted}"
            )
        return warnings


def require_space(path: Path, size: int, backups: Path) -> None:
    """Backups never take more than half of the free space, which the script's own files need."""
    free = shutil.disk_usage(backups).free
    if size > free // 2:
        raise ScriptError(
            f"the script would overwrite {path}, which may be from training, and a copy of its "
            f"{size:,} bytes would take more than half of the {free:,} that are free in {backups}",
            hint="move or delete that file, and run `convoy finish` again",
            code=Code.FILE_ACCESS,
        )


def absolute_path(name: Any, descriptor: int = -1) -> Path:
    """`descriptor` is that of the folder to which `name` is relative, or -1."""
    folder = "" if descriptor == -1 else os.readlink(f"/proc/self/fd/{descriptor}")
    return Path(os.path.abspath(os.path.join(folder, os.fsdecode(name))))


def open_original(path: Path) -> BinaryIO | None:
    """If the file is also part of the job's code, a mere read would get its pinned version."""
    with contextlib.suppress(OSError):
        return path.open("r+b")
    # A read-only file can still be deleted or replaced.
    with contextlib.suppress(OSError):
        return path.open("rb")
    return None


def restore_overwritten(path: Path, backup: Path, job: str) -> list[str]:
    """Returns a warning if the file has lost any of the content of its backup."""
    if starts_with(path, backup):
        return []
    if starts_with(backup, path) and not is_open(path):
        shutil.copyfile(backup, path)
        return [f"the script has emptied {path}, so its content was put back"]
    if copy := keep(backup, path.with_name(f"{path.name}.{job}")):
        return [f"the script has overwritten {path}; its earlier content is in {copy}"]
    return []


def keep(backup: Path, wanted: Path) -> Path | None:
    """Moves the backup to `wanted`, with a number if that name is taken. Returns where it is, or
    None if an earlier run has already kept this content.
    """
    numbers = itertools.count(2)
    copy = wanted
    while copy.exists():
        if copy.is_file() and starts_with(copy, backup):
            return None
        copy = wanted.with_name(f"{wanted.name}.{next(numbers)}")
    copy.parent.mkdir(parents=True, exist_ok=True)
    shutil.move(backup, copy)
    return copy


def starts_with(path: Path, beginning: Path) -> bool:
    with path.open("rb") as file, beginning.open("rb") as expected:
        while portion := expected.read(PORTION_BYTES):
            if file.read(len(portion)) != portion:
                return False
    return True


def is_open(path: Path) -> bool:
    descriptors = Path("/proc/self/fd").iterdir()
    return os.path.realpath(path) in map(os.path.realpath, descriptors)

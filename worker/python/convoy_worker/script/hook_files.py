"""Keeps the files of a Trainer's hooks free of computations that are not part of the job.

Checks run steps and validations that never count, and build ranks again, which repeats the start
hooks. Such code gets an `Overlay`, in which it finds what it has written. Undoing its writes would
not do, because other workers may train in the same folder meanwhile.
"""

import atexit
import contextlib
import fcntl
import functools
import io
import operator
import os
import re
import shutil
import sys
import tempfile
import threading
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, ClassVar

from convoy_worker.patches import files as patches
from convoy_worker.patches import replacing
from convoy_worker.process.errors import noting
from convoy_worker.process.known_errors import Note
from convoy_worker.script.handlers import caller_expects
from convoy_worker.script.overlay import Overlay

Prepare = Callable[[Overlay, Path], Path]
READ: Prepare = Overlay.for_reading
REPLACE: Prepare = Overlay.for_replacing
CHANGE: Prepare = Overlay.for_changing
OVERWRITE: Prepare = functools.partial(Overlay.for_changing, keeps_content=False)
# What each function does with its first arguments, unless it only reads the first.
ACCESSES: dict[str, tuple[Prepare | None, ...]] = {
    **dict.fromkeys(("mkdir", "remove", "unlink"), (REPLACE,)),
    **dict.fromkeys(("chmod", "rmdir", "setxattr", "truncate", "utime"), (CHANGE,)),
    **dict.fromkeys(("rename", "replace"), (REPLACE, REPLACE)),
    "link": (CHANGE, REPLACE),
    "symlink": (None, REPLACE),
    "serialize_file": (None, OVERWRITE),
    "_open_zipfile_writer": (OVERWRITE,),
}
# The errors that a rank ignores in `discarding_if`, since rank 0 may have made the same change.
CONFLICTS: dict[str, type[OSError]] = {
    **dict.fromkeys(("remove", "rename", "replace", "rmdir", "unlink"), OSError),
    **dict.fromkeys(("link", "mkdir", "symlink"), FileExistsError),
}
FOLDER_OPTIONS = ("dir_fd", "src_dir_fd", "dst_dir_fd")
MISSING_FILE = re.compile("no such file|does not exist|unable to open", re.IGNORECASE)
MISSING_FOLDER_NOTE = Note(
    "in a check, new folders are temporary, and exist only for Python's own file functions",
    ["if a hook creates this folder, create it before the training call too"],
)


class Files:
    # The folders that an overlay covers. Without any, all writes are real.
    roots: tuple[Path, ...] = ()
    # The overlay of each thread, or under None that of the whole process.
    overlays: ClassVar[dict[int | None, Overlay]] = {}
    # Removes the patches when the last overlay ends.
    patches = contextlib.ExitStack()
    # These keep their real files: the process's forks, and its earlier background threads.
    pid = 0
    other_threads: frozenset[int | None] = frozenset()
    # Has the attribute `is_set` while a thread uses the real files despite an overlay.
    bypass = threading.local()
    # The real path of each file object that was opened for writing in an overlay.
    opened: ClassVar[weakref.WeakKeyDictionary[Any, Path]] = weakref.WeakKeyDictionary()
    # Ends `discard_until_exit`.
    until_exit = contextlib.ExitStack()


def cover(roots: list[Path]) -> None:
    Files.roots = tuple(root.absolute() for root in roots)


def discarding(scratch: Path | None = None) -> contextlib.AbstractContextManager[None]:
    """Discards all changes to files. Blocks with the same `scratch` share their changes."""
    return in_overlay(scratch, keeps_new_files=False)


def keeping_only_new_files() -> contextlib.AbstractContextManager[None]:
    """For hooks that run again, and whose objects go on to train."""
    return in_overlay(None, keeps_new_files=True)


def discarding_if(is_other_rank: bool) -> contextlib.AbstractContextManager[None]:
    """For hooks in a step that do the same on every rank, of which only rank 0 should write. This
    affects only the calling thread, since the ranks take turns.
    """
    if not is_other_rank:
        return contextlib.nullcontext()
    return in_overlay(None, keeps_new_files=False, thread=threading.get_ident())


def on_own_samples() -> contextlib.AbstractContextManager[None]:
    """Suspends `discarding_if` for work that no other rank does."""
    if threading.get_ident() in Files.overlays:
        return replacing(Files.bypass, is_set=True)
    return contextlib.nullcontext()


def discard_until_exit(scratch: Path) -> None:
    """For a process that trains no job."""
    Files.until_exit.enter_context(in_overlay(scratch, keeps_new_files=False, is_final=True))
    atexit.register(uncover)


def cover_this_fork() -> None:
    Files.pid = os.getpid()


def uncover() -> None:
    """Makes all further writes real."""
    Files.until_exit.close()
    Files.roots = ()


@contextlib.contextmanager
def in_overlay(
    scratch: Path | None, keeps_new_files: bool, is_final: bool = False, thread: int | None = None
) -> Iterator[None]:
    if current_overlay() or not Files.roots:
        yield
        return
    with contextlib.ExitStack() as stack:
        if scratch is None:
            scratch = Path(tempfile.mkdtemp(prefix="convoy-check-"))
            stack.callback(remove_scratch, scratch, os.getpid())
        overlay = Overlay(list(Files.roots), scratch)
        earlier_files = set(open_files())
        # Otherwise another rank may write to its log before this block ends.
        if thread is None:
            mute_logs()
        try:
            with redirected_to(overlay, thread):
                yield
        finally:
            for file in open_files():
                file.flush()
            if keeps_new_files:
                overlay.publish_new_entries()
            for file in [] if is_final else open_files():
                if is_log(file):
                    reconnect(file)
                elif file not in earlier_files:
                    reconnect(file, with_content=keeps_new_files)


@contextlib.contextmanager
def explaining_missing_folders() -> Iterator[None]:
    """Use this inside the overlay, if there is one."""
    try:
        yield
    except Exception as error:
        # Python's own errors name their file.
        is_native = not getattr(error, "filename", None) and MISSING_FILE.search(str(error))
        with noting(MISSING_FOLDER_NOTE if is_native and Files.overlays else None):
            raise


def remove_scratch(scratch: Path, owner: int) -> None:
    if os.getpid() == owner:
        shutil.rmtree(scratch, ignore_errors=True)


@contextlib.contextmanager
def redirected_to(overlay: Overlay, thread: int | None) -> Iterator[None]:
    if not Files.overlays:
        install_patches()
    Files.overlays[thread] = overlay
    try:
        yield
    finally:
        del Files.overlays[thread]
        if not Files.overlays:
            Files.patches.close()


def install_patches() -> None:
    Files.pid = os.getpid()
    threads = [thread for thread in threading.enumerate() if "Dummy" not in type(thread).__name__]
    Files.other_threads = frozenset(thread.ident for thread in threads) - {threading.get_ident()}
    for patch in (patches.SYSTEM, patches.TORCH_WRITER, patches.SAFETENSORS):
        Files.patches.enter_context(patch.wrap(functools.partial(Wrapper, redirect)))
    for patch in (patches.OPEN, patches.TAR_OPEN):
        Files.patches.enter_context(patch.wrap(functools.partial(Wrapper, open_file)))
    Files.patches.enter_context(patches.TOKENIZER.wrap(saving_tokenizer))
    Files.patches.enter_context(patches.PATH_ACCESSOR.wrap(function_for_paths))


def current_overlay() -> Overlay | None:
    thread = threading.get_ident()
    if os.getpid() != Files.pid or hasattr(Files.bypass, "is_set"):
        return None
    shared = None if thread in Files.other_threads else Files.overlays.get(None)
    return Files.overlays.get(thread, shared)


def saving_tokenizer(_name: str, original: Callable[..., Any]) -> Callable[..., Any]:
    def save(tokenizer: Any, save_directory: Any, *arguments: Any, **options: Any) -> Any:
        folder = translate(save_directory, change_tokenizer_files)
        return original(tokenizer, folder, *arguments, **options)

    return save


def change_tokenizer_files(overlay: Overlay, folder: Path) -> Path:
    """Rust would write through their placeholders."""
    for file in overlay.ensure_folder(folder).iterdir():
        if file.suffix in (".json", ".model", ".txt"):
            overlay.for_changing(file)
    return folder


def function_for_paths(name: str, _original: Any) -> Any:
    return io.open if name == "open" else getattr(os, name)


class Wrapper:
    """Like the function that it replaces, this does not become a method if a class stores it."""

    def __init__(self, run: Callable[..., Any], name: str, original: Callable[..., Any]) -> None:
        self.run = functools.partial(run, name, original)
        self.__wrapped__ = original
        self.__name__ = name

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        if current_overlay() is None:
            return self.__wrapped__(*arguments, **options)
        return self.run(*arguments, **options)


def redirect(name: str, original: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
    # A descriptor of a folder already refers to the overlay.
    if any(options.get(option) is not None for option in FOLDER_OPTIONS):
        return original(*arguments, **options)
    is_other_rank = threading.get_ident() in Files.overlays
    accesses = ACCESSES.get(name, (READ,))
    if name == "open" and len(arguments) > 1:
        accesses = (access_for(arguments[1]),)
    elif name == "lstat" and "rmtree" in sys._getframe(2).f_code.co_name:
        # `shutil.rmtree` requires that this is the folder which it opens next.
        accesses = (Overlay.ensure_folder if is_other_rank else CHANGE,)
    elif name == "mkdir" and is_other_rank:
        accesses = (Overlay.ensure_folder,)
    if is_other_rank and accesses[-1] is OVERWRITE:
        accesses = (*accesses[:-1], Overlay.for_overwriting_anywhere)
    paths = [translate(path, access) for path, access in zip(arguments, accesses, strict=False)]
    try:
        return original(*paths, *arguments[len(paths) :], **options)
    except CONFLICTS.get(name, ()) as error:
        is_redirected = any(map(operator.is_not, paths, arguments))
        # A hook that handles the error may be testing for a file, such as a request to stop.
        if is_other_rank and is_redirected and not caller_expects(error):
            return None
        raise


def access_for(flags: int) -> Prepare:
    if flags & os.O_TRUNC:
        return OVERWRITE
    return CHANGE if flags & (os.O_ACCMODE | os.O_CREAT) else read_file_or_change_folder


def read_file_or_change_folder(overlay: Overlay, place: Path) -> Path:
    return overlay.for_changing(place) if place.is_dir() else overlay.for_reading(place)


def translate(path: Any, prepare: Prepare | None) -> Any:
    overlay = current_overlay()
    if not (overlay and prepare and path and isinstance(path, str | os.PathLike)):
        return path
    absolute = Path(os.path.abspath(path))
    place = overlay.locate(absolute)
    if place is None:
        return path
    with replacing(Files.bypass, is_set=True), locking(overlay.scratch):
        translated = prepare(overlay, place)
    return path if translated == absolute else str(translated)


@contextlib.contextmanager
def locking(scratch: Path) -> Iterator[None]:
    """The processes of an original program share one scratch folder."""
    descriptor = os.open(scratch, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        # Closing alone would leave the lock to a fork that has inherited the descriptor.
        fcntl.flock(descriptor, fcntl.LOCK_UN)
        os.close(descriptor)


def open_file(
    _name: str, original: Callable[..., Any], /, file: Any, *arguments: Any, **options: Any
) -> Any:
    if options.get("opener") or not isinstance(file, str | os.PathLike):
        return original(file, *arguments, **options)
    # With an opener, the file object keeps the name that the script knows.
    options["opener"] = lambda name, flags: os.open(name, flags, 0o666)
    opened = original(file, *arguments, **options)
    path = Path(os.path.abspath(file))
    overlay = current_overlay()
    if opened.writable() and overlay and overlay.locate(path) not in (None, path):
        Files.opened[opened] = path
    return opened


def open_files() -> list[Any]:
    files = []
    for file in list(Files.opened):
        # A text file raises this once its buffer is detached.
        with contextlib.suppress(ValueError):
            if not file.closed:
                files.append(file)
    return files


def is_log(file: Any) -> bool:
    """Whether lines can be left out. In a binary file, a gap might make the rest unreadable."""
    return isinstance(file, io.TextIOBase) and not file.readable()


def mute_logs() -> None:
    for file in filter(is_log, open_files()):
        file.flush()
        replace_descriptor(file, os.open(os.devnull, os.O_WRONLY))


def reconnect(file: Any, with_content: bool = False) -> None:
    """Lets a file that is still open continue in the real one."""
    path = Files.opened[file]
    path.parent.mkdir(parents=True, exist_ok=True)
    if with_content:
        shutil.copyfile(f"/proc/self/fd/{file.fileno()}", path)
        descriptor = os.open(path, os.O_RDWR)
        os.lseek(descriptor, os.lseek(file.fileno(), 0, os.SEEK_CUR), os.SEEK_SET)
    else:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o666)
    replace_descriptor(file, descriptor)


def replace_descriptor(file: Any, descriptor: int) -> None:
    os.dup2(descriptor, file.fileno(), inheritable=False)
    os.close(descriptor)

"""Makes a script read the *pinned* copy of its files, even though it runs in their original folder.
The pinned copy is the snapshot of the code folder that was taken when the job was submitted.

The worker re-executes itself with `redirect/redirect.c` preloaded, which redirects file accesses
even in C libraries and child programs. This module writes the table of files for that library, and
warns about changes to the originals that may affect the script.
"""

import mmap
import os
import struct
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import convoy_native

from convoy_worker.process.memfd import memfd_create

# The folders of the pinned copy and of the originals, set by `common/inputs/src/code/staging.rs`.
# Both are empty if the code is not pinned.
COPY = os.environ.get("CONVOY_CODE_COPY", "")
ORIGINAL = os.environ.get("CONVOY_CODE_ORIGINAL", "")
LIST_SUFFIX = ".list"
# See `written_list` in `redirect/table.h`.
WRITTEN_LIST = f"{COPY}.written"

# The table is a header, one entry per file, and the strings that both refer to by offset. The
# layouts and the flags must match `redirect/table.h`.
TABLE_VARIABLE = "CONVOY_CODE_TABLE"
HEADER = struct.Struct("=4Q3IiI")
# The header field that counts the programs that were started but have not loaded the library.
UNREDIRECTED_FIELD = 7
# The offsets of a file's base name, original path and copy's path, and then its state.
ENTRY = struct.Struct("=4I")
# A file's *state* is a combination of these flags, which the library sets as the file is accessed.
USED = 1
# This or an earlier worker has opened the original for writing, so reads now go to the original.
WRITTEN = 2
# The worker has replaced the file's whole content, or has deleted it.
REPLACED = 4
# The worker may have read changes that someone else made to the original.
EXPOSED = 8

# Convoy generates this file, so it has no original.
LOCK_FILE = "pylock.convoy.toml"
# Limits the warnings, since a whole folder of images may change at once.
MAX_NAMED_FILES = 10
# How many levels above the job's folder to search for a missing module.
SEARCHED_PARENTS = 2


class PinnedFile(NamedTuple):
    name: str
    digest: str
    original: str
    copy: str


def read_list() -> list[PinnedFile]:
    """The pinned files, in the order of the table."""
    if not COPY:
        return []
    # Each entry of the list is "DIGEST NAME", ended by a NUL byte.
    entries = [
        os.fsdecode(entry).partition(" ")
        for entry in Path(COPY + LIST_SUFFIX).read_bytes().split(b"\0")
        if entry
    ]
    folders = {os.path.dirname(name) for _, _, name in entries}
    originals = {folder: os.path.realpath(os.path.join(ORIGINAL, folder)) for folder in folders}
    copy = os.path.realpath(COPY)
    files = []
    for digest, _, name in entries:
        original = os.path.join(originals[os.path.dirname(name)], os.path.basename(name))
        files.append(PinnedFile(name, digest, original, f"{copy}/{name}"))
    # The library finds a file by a binary search for its base name.
    return sorted(files, key=lambda file: os.fsencode(os.path.basename(file.name)))


def read_written() -> set[str]:
    """The originals that workers on this node have written, and that still exist."""
    try:
        paths = Path(WRITTEN_LIST).read_bytes().split(b"\0")
    except OSError:
        return set()
    return {os.fsdecode(path) for path in paths if os.path.isfile(path)}


def redirect_reads() -> None:
    """Re-executes this process with the library preloaded, unless that has already happened."""
    descriptors = f"/proc/{os.readlink('/proc/self')}/fd"
    # After the re-execution, the table's path is among this process's own descriptors.
    if not COPY or os.path.dirname(os.environ.get(TABLE_VARIABLE, "")) == descriptors:
        return
    library = f"{descriptors}/{memory_file('convoy-redirect', convoy_native.redirect_library())}"
    table = f"{descriptors}/{memory_file('convoy-code-table', encode_table(read_list(), library))}"
    preloaded = f"{os.environ.get('LD_PRELOAD', '')} {library}".lstrip()
    os.execve(
        sys.executable,
        sys.orig_argv,
        {**os.environ, "LD_PRELOAD": preloaded, TABLE_VARIABLE: table},
    )


def without_redirection(environment: dict[str, str]) -> dict[str, str]:
    """Undoes what `redirect_reads` has added, for a new worker that this one starts."""
    original = dict(environment)
    if original.pop(TABLE_VARIABLE, None):
        original["LD_PRELOAD"] = original["LD_PRELOAD"].rpartition(" ")[0]
    return original


def memory_file(name: str, content: bytes) -> int:
    # Leave out MFD_CLOEXEC, so that the file stays open after the re-execution.
    descriptor = memfd_create(name, flags=0)
    with open(descriptor, "wb", closefd=False) as file:
        file.write(content)
    return descriptor


def encode_table(files: list[PinnedFile], library: str) -> bytes:
    texts = bytearray()

    def add_text(text: str) -> int:
        offset = HEADER.size + len(files) * ENTRY.size + len(texts)
        texts.extend(os.fsencode(text) + b"\0")
        return offset

    entries = bytearray()
    written = read_written()
    for file in files:
        original = add_text(file.original)
        # The offset of the file's base name, which is the end of the text of its path.
        name = original + os.fsencode(file.original).rindex(b"/") + 1
        state = WRITTEN if file.original in written else 0
        entries += ENTRY.pack(name, original, add_text(file.copy), state)
    # Use the working directory, which is the pinned copy if the original folder does not exist.
    folder = os.stat(".")
    identities = [folder.st_dev, folder.st_ino, os.stat(library).st_dev, os.stat(library).st_ino]
    # The count of unredirected programs starts at 1, for the worker itself, which decrements it
    # when it loads the library.
    unredirected_programs = 1
    path_offsets = [add_text(os.getcwd()), add_text(library), add_text(WRITTEN_LIST)]
    header = HEADER.pack(*identities, *path_offsets, unredirected_programs, len(files))
    return header + entries + texts


class Pins:
    """Reads from the shared table how the worker and its processes have used the pinned files."""

    def __init__(self) -> None:
        self.files = read_list()
        self.table: mmap.mmap | bytes = bytes(HEADER.size)
        if COPY:
            with open(os.environ[TABLE_VARIABLE], "rb") as file:
                self.table = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        self.paths = {path for file in self.files for path in (file.original, file.copy)}
        # The original folders that have not been reported as deleted.
        self.folders: set[str] = set()
        if os.path.isdir(ORIGINAL):
            self.folders = {os.path.dirname(file.original) for file in self.files}
        # The names of the changed files that `new_warnings` has already handled.
        self.named: set[str] = set()
        # The size, mtime and ctime that each original had when it was last compared with its copy.
        self.stamps: dict[str, tuple[int, int, int]] = {}

    def contains(self, path: str) -> bool:
        """Whether `path` is a pinned file, either the original or the copy."""
        folder = os.path.realpath(os.path.dirname(path))
        return os.path.join(folder, os.path.basename(path)) in self.paths

    def states(self) -> Iterator[tuple[PinnedFile, int]]:
        entries_end = HEADER.size + len(self.files) * ENTRY.size
        entries = ENTRY.iter_unpack(self.table[HEADER.size : entries_end])
        return zip(self.files, (state for *_, state in entries), strict=True)

    def new_warnings(self) -> Iterator[tuple[str, list[str]]]:
        """Yields a headline and hints for each changed file that the script may have seen."""
        # A program that has not loaded the library reads the originals, and sets no flags.
        has_unredirected_programs = HEADER.unpack_from(self.table)[UNREDIRECTED_FIELD] > 0
        # The dynamic linker bypasses the redirection, so find loaded libraries in the memory map.
        # Their paths are kept without the leading slash.
        libraries = {
            line.partition(" /")[2]
            for line in os.fsdecode(Path("/proc/self/maps").read_bytes()).splitlines()
        }
        # The table lacks what other workers have written since this one started.
        outputs = read_written() if has_unredirected_programs else set()
        for file, state in self.states():
            if state & REPLACED or file.name in self.named or file.name == LOCK_FILE:
                continue
            hint = None
            if state & EXPOSED and state & WRITTEN:
                reason = "the script sees the change because it opens the file for writing"
                hint = "open it read-only, or list it in .convoyignore if it is an output"
            elif state & EXPOSED or file.original[1:] in libraries:
                reason = (
                    "the job may use the changed version, because programs and libraries are always"
                    " loaded from the current file"
                )
            elif has_unredirected_programs and not (state & WRITTEN or file.original in outputs):
                reason = (
                    "a program that the job runs would read the changed file, because that program "
                    "is linked statically or runs without LD_PRELOAD"
                )
                hint = "libraries run such programs too; ignore this if none reads the file"
            elif state & USED and not state & WRITTEN and not file.name.endswith(".py"):
                reason = "the job keeps reading the original version"
                hint = (
                    "to let a job see edits to a file, list it in .convoyignore before the job "
                    "starts"
                )
            else:
                continue
            if self.has_changed(file):
                self.named.add(file.name)
                if len(self.named) <= MAX_NAMED_FILES:
                    headline = f"{file.name} has changed since the job was created, and {reason}"
                    yield headline, [hint] if hint else []
                elif len(self.named) == MAX_NAMED_FILES + 1:
                    headline = (
                        "more of the job's files have been changed or deleted since it started, "
                        f"such as {file.name}"
                    )
                    yield headline, []
        for folder in sorted(folder for folder in self.folders if not os.path.isdir(folder)):
            self.folders.remove(folder)
            headline = (
                f"the folder {folder} no longer exists; the script can't open the folder, but can "
                "still read the job's copies of the files in it"
            )
            yield headline, []

    def has_changed(self, file: PinnedFile) -> bool:
        """Whether the original differs from the copy; False if untouched since the last call."""
        try:
            # Opening with O_PATH bypasses the redirection, and so reaches the original.
            descriptor = os.open(file.original, os.O_PATH)
        except OSError:
            # The file was deleted, unless this node lacks the original folder altogether.
            return os.path.isdir(ORIGINAL)
        try:
            status = os.fstat(descriptor)
            stamp = (status.st_size, status.st_mtime_ns, status.st_ctime_ns)
            if self.stamps.get(file.name) == stamp:
                return False
            self.stamps[file.name] = stamp
            return (
                status.st_size != os.path.getsize(file.copy)
                or Path(f"/proc/self/fd/{descriptor}").read_bytes() != Path(file.copy).read_bytes()
            )
        except OSError:
            return True
        finally:
            os.close(descriptor)


class Explanation(NamedTuple):
    cause: str
    cure: str


def explain_missing(error: BaseException) -> Explanation | None:
    """If `error` is about a module or file that exists locally but not in the pinned copy, returns
    an explanation.
    """
    if not COPY:
        return None
    original = Path(os.path.realpath(ORIGINAL))

    def unpinned(path: str) -> Path:
        # Map a path in the copy to its original. The script may have built it by resolving
        # `__file__`.
        relative = os.path.relpath(os.path.realpath(path), os.path.realpath(COPY))
        return Path(os.path.normpath(original / relative))

    if isinstance(error, ModuleNotFoundError) and error.name:
        folders = [unpinned(str(folder)) for folder in sys.path if os.path.isabs(folder)]
        folders.extend(original.parents[:SEARCHED_PARENTS])
        module_path = error.name.replace(".", "/")
        # A module is either a file, or a folder that contains Python files.
        candidates = []
        for folder in folders:
            candidates += [folder / f"{module_path}.py", folder / module_path]
        candidates = [path for path in candidates if path.suffix == ".py" or any(path.glob("*.py"))]
    elif (
        isinstance(error, FileNotFoundError)
        and isinstance(error.filename, str)
        and os.path.isabs(error.filename)
    ):
        candidates = [unpinned(error.filename)]
    else:
        return None
    existing = next(filter(os.path.exists, candidates), None)
    if existing is None:
        return None
    if existing.is_relative_to(original):
        return Explanation(
            f"{existing} was left out of the job's code, or added later",
            "see .gitignore and .convoyignore",
        )
    project = os.path.commonpath([existing, original])
    return Explanation(
        f"{existing} is not part of the job, which includes only the folder {original}",
        f"add the parent folder with `--set python.project={project}`",
    )

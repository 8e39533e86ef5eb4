"""A private, writable view of some folders, whose changes stay in a scratch folder.

Each *root* has a *mirror* there, which begins as one *placeholder*: a link to the real entry. A
change first *expands* the folders above it into folders of placeholders, and replaces a file's
placeholder by a copy. The operating system then performs the change as it would on the real files.

**Invariant:** only `publish_new_entries` changes a root. Another process may do so at any time, so
a placeholder may lose its target.
"""

import contextlib
import hashlib
import os
import shutil
import tempfile
from pathlib import Path

# Begins the target of each placeholder, to tell it from the script's own links.
MARK = "/."


class Overlay:
    def __init__(self, roots: list[Path], scratch: Path) -> None:
        """`scratch` may have the changes of an earlier process."""
        self.scratch = scratch
        self.exempt = exempt_folders()
        scratch.mkdir(parents=True, exist_ok=True)
        # The mirror of each root. Of nested roots, the outer one comes first and is used.
        self.mirrors: dict[Path, Path] = {}
        names = {name for root in roots for name in (Path(os.path.abspath(root)), root.resolve())}
        for root in sorted(names, key=lambda name: len(name.parts)):
            if not self.locate(root):
                name = hashlib.sha256(os.fsencode(root.resolve())).hexdigest()[:16]
                self.mirrors[root] = scratch / name
                add_placeholders(scratch / name, root)

    def locate(self, path: Path) -> Path | None:
        """The place of an absolute path in the scratch folder, or None if it is used directly."""
        if is_within(path, self.scratch):
            return path
        for root, mirror in self.mirrors.items():
            if is_within(path, root) and not is_exempt(path, root, self.exempt):
                return mirror / path.relative_to(root)
        return None

    def descent(self, place: Path) -> list[Path]:
        """The folders from the mirror down to `place`, and `place` itself."""
        return [*reversed(place.parents), place][len(self.scratch.parts) :]

    def for_reading(self, place: Path) -> Path:
        for entry in self.descent(place):
            if entry.is_symlink() and (target := os.readlink(entry)).startswith(f"{MARK}/"):
                return Path(target, place.relative_to(entry))
        return place

    def for_replacing(self, place: Path) -> Path:
        """Prepares to create, rename or delete the entry itself."""
        for folder in self.descent(place)[:-1]:
            expand(folder)
        return place

    def for_changing(self, place: Path, keeps_content: bool = True) -> Path:
        """Prepares to write to a file, or within a folder."""
        self.for_replacing(place)
        if place.is_dir():
            expand(place)
        elif place.is_symlink():
            original = place.resolve()
            place.unlink()
            with contextlib.suppress(FileNotFoundError):
                shutil.copyfile(original if keeps_content else os.devnull, place)
        return place

    def ensure_folder(self, place: Path) -> Path:
        self.for_changing(place)
        if not place.exists():
            place.mkdir(parents=True)
        return place

    def for_overwriting_anywhere(self, place: Path) -> Path:
        """Prepares to write a new content, even if the file's folder is gone."""
        self.ensure_folder(place.parent)
        return self.for_changing(place, keeps_content=False)

    def publish_new_entries(self) -> None:
        for root, mirror in self.mirrors.items():
            publish(mirror, root)


def exempt_folders() -> list[Path]:
    """Not a constant, since the script may set TMPDIR, and `gettempdir` keeps its first result."""
    folders = (tempfile.gettempdir(), os.path.expanduser("~/.cache"), "/dev", "/proc", "/sys")
    return [Path(folder) for folder in folders]


def is_exempt(path: Path, root: Path, exempt: list[Path]) -> bool:
    """Compilers run other programs on the files in caches and temporary folders."""
    if any(is_within(folder, root) and is_within(path, folder) for folder in exempt):
        return True
    top = "".join(path.relative_to(root).parts[:1])
    return "cache" in top or top == ".triton"


def is_within(path: Path, folder: Path) -> bool:
    """Like `Path.is_relative_to`, which is ten times slower than a file's `stat`."""
    return path.parts[: len(folder.parts)] == folder.parts


def is_expanded(place: Path) -> bool:
    return place.is_dir() and not place.is_symlink()


def expand(place: Path) -> None:
    if place.is_symlink() and not place.is_file():
        original = place.resolve()
        place.unlink()
        place.mkdir()
        add_placeholders(place, original)


def add_placeholders(place: Path, original: Path) -> None:
    """Adds all that `original` has and `place` lacks."""
    if not os.path.lexists(place):
        if os.path.lexists(original):
            place.symlink_to(f"{MARK}{original}")
    elif not place.exists():
        place.unlink()
    elif is_expanded(place) and original.is_dir():
        names = set(os.listdir(place))
        with contextlib.suppress(FileNotFoundError):
            names.update(os.listdir(original))
        for name in names:
            add_placeholders(place / name, original / name)


def publish(place: Path, original: Path) -> None:
    """Copies all that `place` has and `original` lacks."""
    if is_expanded(place) and not original.is_file():
        original.mkdir(parents=True, exist_ok=True)
        for name in os.listdir(place):
            publish(place / name, original / name)
    elif place.is_file() and not place.is_symlink() and not os.path.lexists(original):
        shutil.copyfile(place, original)

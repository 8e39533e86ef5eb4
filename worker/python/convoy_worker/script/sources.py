"""Fingerprints the code that a worker runs, so that the lead coordinator can check that all workers
run the same code.

This covers the *pinned* files (the snapshot of the code folder taken when the job was submitted),
and modules imported from elsewhere. Installed packages are compared by version instead.

`Pins` already has the digests of the pinned files. For the other, *outside* modules, `Sources`
takes digests as they are imported, until `complete` ends the startup. From then on it compares each
import with those digests.
"""

import ast
import collections
import contextlib
import functools
import hashlib
import importlib.util
import os
import re
import sys
import types
from collections.abc import Callable, Iterator
from importlib import machinery
from pathlib import Path, PurePath
from typing import Any, NamedTuple

from convoy_worker import patches
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.pins import USED, Pins
from convoy_worker.process.warning_log import Warn

# These limits must match `common/src/script.rs`.
MAX_FILES = 128
MAX_VERSIONS = 128
MAX_NAME_BYTES = 200
# Added to the name of a module from outside, to distinguish it from a pinned file of the same name.
OUTSIDE_SUFFIX = " (not pinned)"
# Limits the files parsed per package, since an editable install of a large library would take a
# minute.
MAX_PARSED_IN_PACKAGE = 300

INSTALLED_MARKERS = ("/site-packages/", "/dist-packages/")
# torch and Triton generate modules with these paths at run time.
GENERATED_MARKERS = ("/_remote_module_", "/torchinductor_", "/.triton/")


class Module(NamedTuple):
    name: str
    path: str

    def file_name(self) -> str:
        """The part of the path that is the same on every machine."""
        # One path component for each part of the dotted name, and one more for `__init__.py`.
        depth = self.name.count(".") + 1 + self.path.endswith("/__init__.py")
        return "/".join(PurePath(self.path).parts[-depth:])


class Entry(NamedTuple):
    digest: str
    # Whether the worker has accessed the file. An outside module always counts as used.
    is_used: bool


class Sources:
    def __init__(self, warn: Warn) -> None:
        """Watches all imports from now on."""
        self.pins = Pins()
        self.warn = warn
        # The modules imported during startup, apart from installed ones.
        self.imported: list[Module] = []
        # The digests and names of the modules from outside the pinned files, by path.
        self.digests: dict[str, str] = {}
        self.names: dict[str, str] = {}
        # A name such as `fast.so (build DIGEST)` for each compiled outside module.
        self.builds: list[str] = []
        # Set by `complete`, at the end of startup. Later imports are checked instead of added.
        self.is_complete = False
        # The packages that a warning has already named for being imported after startup.
        self.late_packages: set[str] = set()
        patches.SOURCE_LOADER.wrap(lambda _name, original: self.watching_imports(original))

    def watching_imports(self, cached_code: Callable[..., Any]) -> Callable[..., Any]:
        """Wraps `SourceFileLoader.get_code`."""

        def get_code(loader: machinery.SourceFileLoader, name: str) -> types.CodeType | None:
            if is_installed(os.path.abspath(loader.path)):
                return cached_code(loader, name)
            # Compile from source, because a cached .pyc would hide an edit that keeps the file's
            # length and happens within the same second.
            source = loader.get_data(loader.path)
            self.on_import(Module(name, os.path.abspath(loader.path)), source)
            return loader.source_to_code(source, loader.path)

        return get_code

    def on_import(self, module: Module, source: bytes) -> None:
        if not self.is_complete:
            self.imported.append(module)
            self.add(module, source)
            return
        # This is an import after startup. Only a module from outside the pinned files can have
        # changed.
        if self.pins.contains(module.path):
            return
        digest = self.digests.get(os.path.realpath(module.path))
        package = module.name.partition(".")[0]
        if digest is None and package not in self.late_packages:
            self.late_packages.add(package)
            self.warn(
                Code.CHANGED_CODE,
                f"Convoy can't detect edits to {module.path}, because it is outside the job's "
                "code snapshot and is imported after startup",
                "import it at the top of the script",
            )
        if digest not in (None, digest_of(source)):
            error = ScriptError(
                f"{module.path} has changed since this worker started, and the job has no saved "
                "copy of it",
                hint="undo the edit, and resume the job",
                code=Code.CHANGED_CODE,
            )
            # Also warn, because the script may catch the error.
            self.warn(error.code, error.headline, *error.hints)
            raise error

    def add(self, module: Module, source: bytes) -> None:
        path = os.path.realpath(module.path)
        if path not in self.digests and not self.pins.contains(module.path):
            self.digests[path] = digest_of(source)
            self.names[path] = module.file_name()

    def complete(self) -> None:
        """Adds the modules named in import statements, since imports inside functions may run much
        later. Call this before the loader processes are forked.
        """
        pending = collections.deque(self.imported)
        seen: set[str] = set()
        parsed: collections.Counter[str] = collections.Counter()
        while pending:
            module = pending.popleft()
            if module.path in seen:
                continue
            seen.add(module.path)
            with contextlib.suppress(OSError, SyntaxError, ValueError):
                source = Path(module.path).read_bytes()
                self.add(module, source)
                package = module.name.partition(".")[0]
                parsed[package] += 1
                if parsed[package] <= MAX_PARSED_IN_PACKAGE:
                    for name in imported_names(module, source):
                        pending.extend(find_modules(name))
        self.add_extension_modules()
        self.is_complete = True

    def add_extension_modules(self) -> None:
        """Records the builds of the imported compiled modules that are neither installed nor
        pinned.
        """
        for name, module in list(sys.modules.items()):
            path = extension_file(module)
            if path is None or name == "convoy_native":
                continue
            if is_installed(path) or self.pins.contains(path):
                continue
            with contextlib.suppress(OSError):
                digest = digest_of(Path(path).read_bytes())
                self.builds.append(shorten(f"{Module(name, path).file_name()} (build {digest})"))

    def outside_names(self) -> list[str]:
        return sorted(self.names.values())

    def describe(self) -> dict[str, dict[str, int | bool]]:
        """Returns the `files` field of Rust's `ScriptFingerprint`: an `Entry`, as a dict, for each
        name. Above MAX_FILES, several files share one entry, whose name is a glob pattern.
        """
        entries = [
            (file.name, Entry(file.digest, bool(state & USED)))
            for file, state in self.pins.states()
        ]
        entries += [
            (self.names[path] + OUTSIDE_SUFFIX, Entry(digest, True))
            for path, digest in self.digests.items()
        ]
        groups = collections.defaultdict(list)
        group_names = group([name for name, _ in entries])
        for name, entry in entries:
            groups[shorten(group_names[name])].append((name, entry))
        described: dict[str, dict[str, int | bool]] = {}
        for name, members in groups.items():
            member_digests = sorted((member, entry.digest) for member, entry in members)
            digest = digest_of(ascii(member_digests).encode())
            described[name] = {
                "digest": int(digest, 16),
                "is_used": any(entry.is_used for _, entry in members),
            }
        # Builds on two nodes often differ but give the same results. As unused files with
        # different names, they never count as changed code.
        for name in sorted(self.builds)[: MAX_FILES - len(described)]:
            described[name] = {"digest": 0, "is_used": False}
        return described


def group(names: list[str]) -> dict[str, str]:
    """Maps each name to itself or to a glob pattern, so that at most `MAX_FILES` distinct names
    remain. The largest groups of similar files are merged first.
    """
    groups = {name: name for name in names}
    # Ever coarser patterns: one folder's files with one suffix, a top-level folder, everything.
    patterns: list[Callable[[PurePath], str]] = [
        lambda path: str(path.parent / f"*{path.suffix}"),
        lambda path: f"{path.parts[0]}/*",
        lambda _: "*",
    ]
    for pattern_of in patterns:
        members = collections.defaultdict(set)
        for name in sorted(set(groups.values())):
            members[pattern_of(PurePath(name))].add(name)
        count = len(set(groups.values()))
        merged: dict[str, str] = {}
        for pattern in sorted(members, key=lambda pattern: -len(members[pattern])):
            if count > MAX_FILES and len(members[pattern]) > 1:
                merged.update(dict.fromkeys(members[pattern], pattern))
                count -= len(members[pattern]) - 1
        groups = {name: merged.get(current, current) for name, current in groups.items()}
    return groups


def shorten(name: str) -> str:
    return name.encode(errors="replace")[-MAX_NAME_BYTES:].decode(errors="ignore")


def digest_of(content: bytes) -> str:
    return hashlib.blake2b(content, digest_size=8).hexdigest()


def extension_file(module: object) -> str | None:
    """The shared library from which `module` was loaded, if any."""
    # Any access to a lazy module, which has another type, could import what it stands for.
    if type(module) is not types.ModuleType:
        return None
    loader = getattr(vars(module).get("__spec__"), "loader", None)
    if isinstance(loader, machinery.ExtensionFileLoader):
        return os.path.abspath(loader.path)
    return None


def is_installed(path: str) -> bool:
    """Whether `path` is in the standard library or an installed package, or is generated code."""
    standard_library = os.path.dirname(os.__file__)
    if path.startswith(standard_library + "/"):
        return True
    if any(marker in path for marker in INSTALLED_MARKERS + GENERATED_MARKERS):
        return True
    folders = (os.path.abspath(folder) for folder in sys.path if isinstance(folder, str))
    return any(
        path.startswith(folder + "/")
        and path[len(folder) + 1 :].partition("/")[0] in installed_in(folder)
        for folder in folders
    )


@functools.cache
def installed_in(folder: str) -> set[str]:
    """The top-level names that `pip install --target` has put into `folder`. torch always counts as
    installed, so that a build from source is also compared by version.
    """
    names = {"torch", "torchgen"}
    with contextlib.suppress(OSError):
        for record in Path(folder).glob("*.dist-info/RECORD"):
            # Each line begins with the path of an installed file, and a comma.
            text = record.read_text(errors="replace")
            names.update(re.findall(r"^[^,/\n]+", text, re.MULTILINE))
    return names


def imported_names(module: Module, source: bytes) -> Iterator[str]:
    """The absolute names that the module's imports may refer to. Some may not be modules."""
    is_package = module.path.endswith("/__init__.py")
    package = module.name if is_package else module.name.rpartition(".")[0]
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(names=aliases):
                yield from (alias.name for alias in aliases)
            case ast.ImportFrom(module=name, names=aliases, level=level):
                with contextlib.suppress(ImportError):
                    parent = importlib.util.resolve_name("." * level + (name or ""), package)
                    yield from (f"{parent}.{alias.name}" for alias in aliases)
            case ast.Call(
                func=ast.Attribute(attr="import_module")
                | ast.Name(id="import_module" | "__import__"),
                args=[ast.Constant(value=str(literal)), *_],
            ):
                yield literal


def find_modules(name: str) -> Iterator[Module]:
    """The files that importing `name` would run, unless they are installed. Nothing is imported."""
    parts = name.split(".")
    if parts[0] in sys.stdlib_module_names:
        return
    try:
        spec = importlib.util.find_spec(parts[0])
    except Exception:  # noqa: BLE001 - any package may add a finder
        return
    if spec is None or (spec.origin and is_installed(os.path.abspath(spec.origin))):
        return
    if spec.origin and spec.origin.endswith(".py"):
        yield Module(parts[0], os.path.abspath(spec.origin))
    for folder in spec.submodule_search_locations or []:
        for depth in range(2, len(parts) + 1):
            stem = os.path.abspath(os.path.join(folder, *parts[1:depth]))
            for path in (f"{stem}/__init__.py", f"{stem}.py"):
                if os.path.isfile(path) and not is_installed(path):
                    yield Module(".".join(parts[:depth]), path)

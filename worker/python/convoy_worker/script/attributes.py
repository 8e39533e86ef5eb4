"""Walks the Python objects of a user's script, to find their random generators and to detect
attributes that change or differ between workers.

A *path* is the expression that leads to a value from a named root, such as `model.layers[0].scale`.
*The job's modules* are the user's own Python modules, as opposed to libraries.
"""

import functools
import hashlib
import itertools
import logging
import numbers
import re
import sys
import types
from collections import deque
from collections.abc import Iterable, Iterator
from pathlib import PurePath
from typing import Any

import torch

from convoy_worker.script.fingerprints import Fingerprint, is_iterator
from convoy_worker.tensors.packing import digest

# Datasets may hold millions of entries, or memory-mapped arrays, so only the first entries of a
# container and the first elements of an array are inspected.
MAX_ENTRIES = 256
MAX_ELEMENTS = 1 << 20
# Limits the values visited from each root and from each global.
MAX_OBJECTS = 200_000

# *Plain* values are compared directly, and the walk does not look inside them.
PLAIN = (type(None), str, bytes, numbers.Number, PurePath)
COLLECTIONS = (list, tuple, deque, set, frozenset)
# These types are not inspected. Parameters and optimizers are part of the training state, which is
# compared separately.
IGNORED = (types.ModuleType, logging.Logger, torch.nn.Parameter, torch.optim.Optimizer)
# The attributes that every `nn.Module` has, such as `_parameters` and `training`.
MODULE_INTERNALS = frozenset(vars(torch.nn.Module()))
# By package, the attributes that its objects set anew in each use: a transform's latest random
# draws, and the cache files of a metric of `evaluate`.
SCRATCH_NAMES = {
    "albumentations": re.compile("params"),
    "evaluate_modules": re.compile(
        "cache_file_name|data|file_paths|filelocks?|rendez_vous_lock|(buf_)?writer"
        "|selected_feature_format"
    ),
    "kornia": re.compile(r"_params|_output_image|input_dtype|_\w*matri(x|ces)\w*"),
}

# Maps the path of each value, such as `model.layers[0].scale`, to a description of the value.
Snapshot = dict[str, str]


class Attributes:
    """The objects reachable from some named roots and from the globals of the job's modules."""

    def __init__(self, roots: dict[str, Any], modules: Iterable[types.ModuleType] = ()) -> None:
        self.roots, self.modules = roots, {module.__name__: module for module in modules}
        # Callers add the ids of objects that the walk must neither yield nor look inside.
        self.skipped_ids: set[int] = set()

    def walk(self) -> Iterator[tuple[str, Any]]:
        """Yields each object once, under its shortest path from the first root that reaches it."""
        module_globals = [
            (f"{name}.{key}", value)
            for name, module in self.modules.items()
            for key, value in public_items(module)
        ]
        # If torchmetrics is not imported, this adds an empty tuple, which matches no type.
        ignored = (*IGNORED, getattr(sys.modules.get("torchmetrics"), "Metric", ()))
        # Storing the objects keeps them alive, so that their ids are not reused during the walk.
        seen: dict[int, Any] = dict.fromkeys(self.skipped_ids)
        for root in [*self.roots.items(), *module_globals]:
            queue, visited = deque([root]), 0
            while queue and visited < MAX_OBJECTS:
                path, value = queue.popleft()
                visited += 1
                if issubclass(type(value), PLAIN):
                    # Plain values are yielded under every path, since equal ones are often the same
                    # object.
                    yield path, value
                elif (
                    id(value) not in seen
                    and not issubclass(type(value), ignored)
                    and not str(type(value).__module__).startswith("convoy_worker")
                ):
                    seen[id(value)] = value
                    yield path, value
                    queue.extend((path + suffix, child) for suffix, child in self.children(value))

    def children(self, value: Any) -> list[tuple[str, Any]]:
        """The objects that `value` refers to, each with the suffix that it adds to the path."""
        if isinstance(value, dict):
            entries = itertools.islice(dict.items(value), MAX_ENTRIES)
            children = []
            for index, (key, item) in enumerate(entries):
                # The repr of other keys may contain an address, which differs between workers.
                label = key if isinstance(key, PLAIN) else index
                children.append((f"[{label!r}]", item))
            return children
        if isinstance(value, COLLECTIONS):
            return [
                (f"[{index}]", item)
                for index, item in enumerate(itertools.islice(value, MAX_ENTRIES))
            ]
        return [(f".{name}", item) for name, item in self.members(value)]

    def members(self, value: Any) -> list[tuple[str, Any]]:
        """The attributes of `value` to visit, by name."""
        members = self.all_members(value)
        scratch = SCRATCH_NAMES.get(str(type(value).__module__).partition(".")[0])
        if scratch is None:
            return members
        return [(name, item) for name, item in members if not scratch.fullmatch(str(name))]

    def all_members(self, value: Any) -> list[tuple[str, Any]]:
        """Classes and functions of libraries have none."""
        if isinstance(value, torch.utils.data.ConcatDataset):
            # List all parts regardless of MAX_ENTRIES, since each may have its own random
            # generator.
            return [
                *((f"datasets[{index}]", part) for index, part in enumerate(value.datasets)),
                *public_items(value),
            ]
        if isinstance(value, torch.nn.Module):
            own = [
                (name, item)
                for name, item in vars(value).items()
                if name not in MODULE_INTERNALS and not is_derived(value, name)
            ]
            return [*value._modules.items(), *own]
        if isinstance(value, functools.partial):
            return [("func", value.func), ("args", value.args), ("keywords", value.keywords)]
        if isinstance(value, types.MethodType | types.BuiltinMethodType):
            return [("__self__", value.__self__)]
        if isinstance(value, type | types.FunctionType) and value.__module__ not in self.modules:
            return []
        if isinstance(value, types.FunctionType):
            # Skip empty cells, which have no contents. They compare equal to a new cell.
            cells = zip(value.__code__.co_freevars, value.__closure__ or (), strict=True)
            closure = [
                (name, cell.cell_contents) for name, cell in cells if cell != types.CellType()
            ]
            return [*closure, ("__defaults__", value.__defaults__), *public_items(value)]
        return public_items(value)

    def snapshot(self, max_elements: int | None = MAX_ELEMENTS) -> Snapshot:
        """A short description of each value, by its path."""
        snapshot = {}
        for path, value in self.walk():
            description = describe(value, max_elements)
            if description is not None:
                snapshot[path] = description
        return snapshot


def global_ids(modules: Iterable[types.ModuleType]) -> set[int]:
    """The ids of all objects that are reachable from the globals of `modules`."""
    return {id(value) for _, value in Attributes({}, modules).walk()}


def is_derived(module: torch.nn.Module, name: str) -> bool:
    """Whether `name` is a weight that spectral norm, weight norm or pruning recomputes in each
    forward pass.
    """
    return bool(module._forward_pre_hooks) and (
        f"{name}_orig" in module._parameters or f"{name}_g" in module._parameters
    )


def public_items(value: Any) -> list[tuple[str, Any]]:
    # Inspect the type, since a missing attribute would run the object's own `__getattr__`.
    members = vars(value) if type(value).__dictoffset__ else {}
    return [(name, item) for name, item in list(members.items()) if not str(name).startswith("__")]


def describe(value: Any, max_elements: int | None) -> str | None:
    """A string for comparing values, or None if values of this type are not compared."""
    if isinstance(value, torch.Tensor):
        is_readable = value.layout == torch.strided and not (
            value.is_meta or value.is_nested or value.is_quantized
        )
        return digest([value.detach().reshape(-1)[:max_elements]]) if is_readable else None
    if (
        "numpy" in sys.modules
        and isinstance(value, sys.modules["numpy"].ndarray)
        and not value.dtype.hasobject
    ):
        value = value.flat[:max_elements].tobytes()
    if isinstance(value, bytes):
        return hashlib.sha256(value[:max_elements]).hexdigest()
    if isinstance(value, (dict, *COLLECTIONS)):
        return f"{len(value)} entries"
    if is_iterator(value):
        fingerprint = Fingerprint(value)
        # The other contents may include addresses, which differ between workers.
        counters = [item for item in fingerprint.contents if type(item) is int]
        return repr([fingerprint.positions, counters])
    return repr(value) if isinstance(value, PLAIN) else None


def differences(first: Snapshot, second: Snapshot) -> list[str]:
    """The paths whose descriptions differ, including those that only one snapshot has."""
    return [path for path in {**first, **second} if first.get(path) != second.get(path)]


def root_of(path: str) -> str:
    """The name at the start of `path`, such as `model` for `model.layers[0]`."""
    return re.split(r"[.\[]", path)[0]


def container_of(path: str) -> str:
    """Strips trailing indexes from `path`, so that it names a list instead of one entry."""
    return re.sub(r"(\[\d+\])+$", "", path)

"""Lists and describes the objects of a user's script, to find their random generators and to detect
attributes that change or differ between workers.

*The job's modules* are the user's own Python modules, as opposed to libraries.
"""

import enum
import hashlib
import logging
import re
import types
from collections.abc import Iterable, Iterator
from typing import Any

import torch

from convoy_worker.objects.fingerprints import Fingerprint
from convoy_worker.objects.kinds import (
    COLLECTIONS,
    PLAIN,
    cached_by_class,
    is_iterator,
    is_metric,
    is_ndarray,
)
from convoy_worker.objects.walk import Children, Walk, members
from convoy_worker.tensors.packing import digest

# A dataset may hold memory-mapped arrays, so only the first elements of an array are inspected.
MAX_ELEMENTS = 1 << 20
# Limits the values visited from each root and from each global.
MAX_OBJECTS = 200_000
# Parameters and optimizers are part of the training state, which is compared separately.
IGNORED = (types.ModuleType, logging.Logger, torch.nn.Parameter, torch.optim.Optimizer)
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
        walk = Walk(self.children)
        walk.objects.update(dict.fromkeys(self.skipped_ids))
        for root in [*self.roots.items(), *self.globals()]:
            for path, value in walk.run([root], limit=MAX_OBJECTS):
                if not is_ignored(type(value)):
                    yield path, value

    def globals(self) -> Children:
        return [child for name, module in self.modules.items() for child in members(name, module)]

    def children(self, path: str, value: Any) -> Children:
        if issubclass(type(value), PLAIN) or is_ignored(type(value)):
            return []
        if isinstance(value, type | types.FunctionType) and value.__module__ not in self.modules:
            return []
        children = members(path, value)
        if scratch := SCRATCH_NAMES.get(str(type(value).__module__).partition(".")[0]):
            return [child for child in children if not scratch.fullmatch(child[0], len(path) + 1)]
        return children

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


@cached_by_class
def is_ignored(cls: type) -> bool:
    is_convoys = str(cls.__module__).startswith("convoy_worker")
    return is_convoys or issubclass(cls, IGNORED) or is_metric(cls)


def describe(value: Any, max_elements: int | None) -> str | None:
    """A string for comparing values, or None if values of this type are not compared."""
    if isinstance(value, torch.Tensor):
        is_readable = value.layout == torch.strided and not (
            value.is_meta or value.is_nested or value.is_quantized
        )
        return digest([value.detach().reshape(-1)[:max_elements]]) if is_readable else None
    if is_ndarray(value):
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
    if isinstance(value, enum.Enum):
        return value.name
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

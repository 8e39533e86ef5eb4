"""Notices changes inside objects that can't be saved, such as iterators, closures and the objects
of libraries.

Unlike a snapshot of `attributes`, a *fingerprint* is cheap enough to take in every step: it has no
paths, and reads no tensor's memory. It is only comparable within one process.
"""

import array
import enum
import functools
import gc
import io
import itertools
import numbers
import operator
import pickle
import random
import sys
import types
from collections import deque
from collections.abc import Callable, Iterable
from pathlib import PurePath
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader, Dataset

from convoy_worker.process.job_code import Job, short_name

# These limits keep a fingerprint below a millisecond. The values nearest to the object come first.
MAX_VALUES = 500
MAX_ENTRIES = 64
MAX_ELEMENTS = 1024

IMMUTABLE_TYPES = (
    type(None),
    str,
    bytes,
    numbers.Number,
    PurePath,
    enum.Enum,
    range,
    type,
    types.CodeType,
    types.ModuleType,
    torch.dtype,
    torch.device,
)
# The objects of these packages change as they are used, but training does not depend on that.
HARMLESS_PACKAGES = (
    # Logs, progress bars, plots and profiles.
    *("aim", "alive_progress", "clearml", "comet_ml", "logging", "loguru", "matplotlib", "mlflow"),
    *("neptune", "progressbar", "rich", "structlog", "tensorboard", "tensorboardX", "tqdm"),
    *("torch.autograd.profiler", "torch.profiler", "torch.utils.tensorboard", "visdom", "wandb"),
    # Threads and files.
    *("concurrent", "multiprocessing", "tempfile", "threading"),
    # Compilers, and context managers that remember the mode which they replace.
    *("torch._dynamo", "torch._inductor", "triton", "torch.amp.autocast_mode", "torch.cuda"),
    "torch.autograd.grad_mode",
    # Transforms that record their latest random parameters, and Convoy itself.
    *("albumentations", "convoy_worker"),
)
HARMLESS_CLASS_SUFFIXES = ("Accelerator", "Fabric", "Logger", "Profiler", "Timer", "Writer")


class Fingerprint:
    def __init__(self, value: Any, is_saved: Callable[[Any], bool] = lambda _: False) -> None:
        """`is_saved` tells which of the objects that `value` refers to may change freely."""
        self.is_saved = is_saved
        # How far each iterator has advanced.
        self.positions: list[object] = []
        # Everything else that can change.
        self.contents: list[object] = []
        # Storing the objects keeps them alive, so that a later fingerprint can't reuse their ids.
        self.seen: dict[int, Any] = {}
        queue = deque([value])
        visited = 0
        while queue and visited < MAX_VALUES:
            queue.extend(self.visit(queue.popleft()))
            visited += 1

    def visit(self, value: Any) -> Iterable[Any]:
        """Records `value`, and returns the values that it refers to."""
        kind: type = type(value)
        if is_immutable(kind):
            self.contents.append(value)
            return ()
        if is_harmless(kind) or issubclass(kind, Dataset | DataLoader):
            # None, so that a logger may be created on first use. Datasets have their own checks.
            self.contents.append(None)
            return ()
        if id(value) in self.seen:
            return ()
        self.seen[id(value)] = value
        if self.is_saved(value):
            self.contents.append((kind, id(value)))
            return ()
        self.contents.append(kind)
        data = self.read_data(value)
        if data is not None:
            self.contents.append(data)
            return ()
        if is_iterator(value):
            return self.visit_iterator(value)
        if issubclass(kind, dict | list | tuple | deque | set | frozenset):
            self.contents.append(len(value))
            entries = dict.values(value) if issubclass(kind, dict) else value
            return list(itertools.islice(entries, MAX_ENTRIES))
        return parts_of(value)

    def read_data(self, value: Any) -> object:
        """The state of an object that is not searched further, or None for any other object."""
        kind: type = type(value)
        if issubclass(kind, Tensor):
            return version_of(value)
        if issubclass(kind, nn.Module):
            weights = itertools.filterfalse(self.is_saved, value.parameters())
            return list(map(version_of, weights))
        if issubclass(kind, torch.optim.Optimizer):
            # There is a separate warning for an optimizer outside the state.
            return ()
        if issubclass(kind, io.IOBase):
            return read_offset(value)
        if issubclass(kind, bytearray | array.array):
            return len(value), value[:MAX_ELEMENTS]
        if kind is torch.Generator:
            return value.get_state().tolist()
        if kind is random.Random:
            return value.getstate()
        if is_numpy(kind, "ndarray") or is_numpy(kind, "generic"):
            return value.shape, value.flat[:MAX_ELEMENTS].tobytes()
        if is_numpy(kind, "random.Generator") or is_numpy(kind, "random.RandomState"):
            return pickle.dumps(value)
        return None

    def visit_iterator(self, iterator: Any) -> Iterable[Any]:
        kind: type = type(iterator)
        if kind is types.GeneratorType:
            return self.visit_generator(iterator)
        if kind.__dictoffset__ or slots_of(kind):
            attributes = list(attributes_of(iterator).values())
            self.positions += [value for value in attributes if type(value) is int]
            return attributes
        if kind is itertools.count:
            self.positions.append(repr(iterator))
        else:
            self.positions.append(operator.length_hint(iterator))
        # Wrappers such as `zip` and `cycle` show their inner iterators only to the collector.
        return gc.get_referents(iterator)

    def visit_generator(self, generator: Any) -> Iterable[Any]:
        """A generator has no position of its own, since it may just draw random numbers."""
        frame = generator.gi_frame
        if frame is None:
            self.positions.append("exhausted")
            return ()
        self.contents.append(frame.f_lasti)
        # Besides the local variables, this finds the iterators of the loops that are under way.
        # They belong to the frame in Python 3.10, and to the generator in later versions.
        held = gc.get_referents(generator, frame)
        unrelated = (id(frame), id(frame.f_globals), id(frame.f_builtins))
        return [value for value in held if id(value) not in unrelated]


def parts_of(value: Any) -> Iterable[Any]:
    """The values that a function or another object refers to."""
    kind: type = type(value)
    if kind is types.CellType:
        return gc.get_referents(value)
    if kind is types.MethodType:
        return value.__func__, value.__self__
    if kind in (types.BuiltinMethodType, types.MethodWrapperType):
        return value.__name__, value.__self__
    attributes = attributes_of(value)
    if kind is types.FunctionType:
        if is_job_file(value.__code__.co_filename):
            defaults = (value.__defaults__, value.__kwdefaults__)
            return value.__code__, *(value.__closure__ or ()), *defaults, *attributes.values()
        # A library's function, such as a compiled one, keeps only caches. It may wrap the job's.
        return value.__code__, attributes.get("__wrapped__")
    if is_job_class(kind):
        return [item for name, item in attributes.items() if not is_cached(kind, name)]
    # The private attributes of a library's object tend to be caches.
    return [
        item
        for name, item in attributes.items()
        if not str(name).startswith("_") and not is_cached(kind, name)
    ]


def attributes_of(value: Any) -> dict[str, Any]:
    """The attributes in `__dict__` and in slots. This runs none of the object's own code."""
    kind: type = type(value)
    attributes = dict(vars(value)) if kind.__dictoffset__ else {}
    for slot in slots_of(kind):
        try:
            attributes[slot.__name__] = slot.__get__(value)
        except AttributeError:
            continue
    return attributes


@functools.cache
def slots_of(kind: type) -> list[types.MemberDescriptorType]:
    owners = [base for base in kind.__mro__ if "__slots__" in vars(base)]
    if issubclass(kind, functools.partial):
        owners.append(functools.partial)
    members = [member for owner in owners for member in vars(owner).values()]
    return [
        member
        for member in members
        if isinstance(member, types.MemberDescriptorType) and not member.__name__.startswith("__")
    ]


@functools.cache
def is_cached(kind: type, name: str) -> bool:
    return any(isinstance(vars(base).get(name), functools.cached_property) for base in kind.__mro__)


@functools.cache
def is_immutable(kind: type) -> bool:
    return issubclass(kind, IMMUTABLE_TYPES)


@functools.cache
def is_harmless(kind: type) -> bool:
    """Whether `kind` is, or derives from, a library's class that can't affect training."""
    prefixes = tuple(f"{package}." for package in HARMLESS_PACKAGES)
    return any(
        f"{base.__module__}.".startswith(prefixes)
        or base.__name__.endswith(HARMLESS_CLASS_SUFFIXES)
        for base in kind.__mro__
        if not is_job_class(base)
    )


def is_job_class(kind: type) -> bool:
    return is_job_file(getattr(sys.modules.get(kind.__module__), "__file__", None))


def is_job_file(file: str | None) -> bool:
    return bool(file and Job.script and short_name(file, Job.script))


def is_iterator(value: Any) -> bool:
    """Files don't count, since they may be read at any offset."""
    return hasattr(type(value), "__next__") and not issubclass(type(value), io.IOBase)


def is_numpy(kind: type, name: str) -> bool:
    """Whether `kind` is the class `numpy.name`, or a subclass. Never imports NumPy."""
    module, _, class_name = f"numpy.{name}".rpartition(".")
    return issubclass(kind, getattr(sys.modules.get(module), class_name, ()))


def version_of(tensor: Tensor) -> tuple[int, int]:
    """Changes if the tensor is replaced, or is modified in place other than through `data`."""
    return id(tensor), 0 if tensor.is_inference() else tensor._version


def read_offset(file: Any) -> object:
    """How far a file has been read. One that can be written is taken for a log."""
    try:
        # A text file refuses `tell` during a loop over its lines.
        return () if file.writable() else (getattr(file, "buffer", file).tell(),)
    except (OSError, ValueError):
        return ()

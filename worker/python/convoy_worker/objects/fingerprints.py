"""Notices changes inside objects that can't be saved, such as iterators, closures and the objects
of libraries.

Unlike a snapshot of `attributes`, a *fingerprint* is cheap enough to take in every step: it has no
paths, and reads no tensor's memory. It is only comparable within one process.
"""

import array
import functools
import gc
import io
import itertools
import operator
import types
from collections.abc import Callable, Iterable
from typing import Any

import torch
from torch import Tensor, nn

from convoy_worker.objects import kinds
from convoy_worker.objects.contents import attributes_of, slots_of
from convoy_worker.objects.generators import state_bytes
from convoy_worker.objects.kinds import COLLECTIONS, PLAIN
from convoy_worker.objects.walk import Children, Walk, members

# These limits keep a fingerprint below a millisecond. The values nearest to the object come first.
MAX_VALUES = 500
MAX_ENTRIES = 64
MAX_ELEMENTS = 1024
# These are compared as a whole.
IMMUTABLE_TYPES = (*PLAIN, type, types.CodeType, types.ModuleType)


class Fingerprint:
    def __init__(self, value: Any, is_saved: Callable[[Any], bool] = lambda _: False) -> None:
        """`is_saved` tells which of the objects that `value` refers to may change freely."""
        self.is_saved = is_saved
        # How far each iterator has advanced.
        self.positions: list[object] = []
        # Everything else that can change.
        self.contents: list[object] = []
        walk = Walk(lambda _, found: watched(self.visit(found)))
        # This keeps the objects alive, so that a later fingerprint can't reuse their ids.
        self.objects = walk.objects
        for _, found in walk.run(watched([value]), limit=MAX_VALUES):
            if kinds.is_value_class(type(found)):
                self.contents.append(found)

    def visit(self, value: Any) -> Iterable[Any]:
        """Records `value`, and returns the values that it refers to."""
        cls: type = type(value)
        if issubclass(cls, IMMUTABLE_TYPES):
            self.contents.append(value)
            return ()
        data = id(value) if self.is_saved(value) else self.read_data(value)
        self.contents.append((cls, data))
        if data is not None:
            return ()
        if kinds.is_iterator(value):
            return self.visit_iterator(value)
        if issubclass(cls, (dict, *COLLECTIONS)):
            self.contents.append(len(value))
        return parts_of(value)

    def read_data(self, value: Any) -> object:
        """The state of an object that is not searched further, or None for any other object."""
        cls: type = type(value)
        if issubclass(cls, Tensor):
            return version_of(value)
        if issubclass(cls, nn.Module):
            weights = itertools.filterfalse(self.is_saved, value.parameters())
            return list(map(version_of, weights))
        if issubclass(cls, torch.optim.Optimizer):
            # There is a separate warning for an optimizer outside the state.
            return ()
        if issubclass(cls, io.IOBase):
            return read_offset(value)
        if issubclass(cls, bytearray | array.array):
            return len(value), value[:MAX_ELEMENTS]
        if kinds.is_numpy(cls, "ndarray"):
            return value.shape, value.flat[:MAX_ELEMENTS].tobytes()
        return state_bytes(value) if kinds.is_generator_class(cls) else None

    def visit_iterator(self, iterator: Any) -> Iterable[Any]:
        cls: type = type(iterator)
        if cls is types.GeneratorType:
            return self.visit_generator(iterator)
        if cls.__dictoffset__ or slots_of(cls):
            attributes = list(attributes_of(iterator).values())
            self.positions += [value for value in attributes if type(value) is int]
            return attributes
        if cls is itertools.count:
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


def watched(values: Iterable[Any]) -> Children:
    """Replaces the others by None, so that a logger may be created on first use."""
    return [("", None if kinds.is_unwatched(type(value)) else value) for value in values]


def parts_of(value: Any) -> list[Any]:
    """The `members` of `value` and what else it holds, without the caches of libraries."""
    cls: Any = type(value)
    if cls in (types.BuiltinMethodType, types.MethodWrapperType):
        return [value.__name__, value.__self__]
    if cls is types.MethodType:
        return [value.__func__, value.__self__]
    code = [value.__code__, value.__kwdefaults__] if cls is types.FunctionType else []
    if code and not kinds.is_job_file(value.__code__.co_filename):
        # A library's function, such as a compiled one, may wrap the job's.
        return [value.__code__, vars(value).get("__wrapped__")]
    if code or issubclass(cls, (dict, *COLLECTIONS, functools.partial)):
        return code + [member for _, member in members("", value, MAX_ENTRIES)]
    return [item for name, item in attributes_of(value).items() if not is_cache(cls, name)]


@functools.cache
def is_cache(cls: type, name: str) -> bool:
    """The private attributes of a library's object tend to be caches."""
    if str(name).startswith("_") and not kinds.is_job_class(cls):
        return True
    return any(isinstance(vars(base).get(name), functools.cached_property) for base in cls.__mro__)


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

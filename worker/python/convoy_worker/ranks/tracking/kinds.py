"""Sorts Python objects by how they are copied and saved, and reads and writes their contents.

Nothing here runs an object's own code. Types are tested with `type()`, because `isinstance` sees
through proxies.
"""

import collections
import datetime
import enum
import functools
import io
import random
import types
import typing
import weakref
from collections.abc import Callable, Container, Iterator
from itertools import chain
from pathlib import PurePath
from typing import Any, NamedTuple, TypeVar

import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader, Dataset, Sampler

from convoy_worker.script.fingerprints import (
    attributes_of,
    is_harmless,
    is_job_class,
    is_job_file,
    is_numpy,
)
from convoy_worker.state.encoding import JSON_TYPES


class Kind(enum.Enum):
    # Immutable and without parts, such as a number or a path.
    VALUE = enum.auto()
    # Immutable, but refers to other objects, such as a tuple or a bound method.
    COMPOSITE = enum.auto()
    # Consists of attributes and items, which may change.
    HOLDER = enum.auto()
    FUNCTION = enum.auto()
    # A tensor or a NumPy array.
    ARRAY = enum.auto()
    GENERATOR = enum.auto()
    # Neither copied nor saved, such as a class, a dataset or a logger.
    CONSTANT = enum.auto()
    # Has a state that can't be read, such as an iterator.
    OPAQUE = enum.auto()


VALUE_TYPES = (bytes, complex, range, enum.Enum, PurePath, torch.dtype, torch.device)
TIME_TYPES = (datetime.date, datetime.timedelta)
WEAK_TYPES: tuple[type, ...] = (weakref.ref, *weakref.ProxyTypes)
COMPOSITE_TYPES = (tuple, frozenset, slice, types.MethodType, functools.partial, *WEAK_TYPES)
CONSTANT_TYPES = (type, types.ModuleType, types.BuiltinFunctionType, Dataset, DataLoader, Sampler)
# These are matched by name, so that their libraries need not be imported.
CALLBACK_CLASSES = ("Callback", "TrainerCallback")
PREPROCESSOR_CLASSES = (
    "FeatureExtractionMixin",
    "ImageProcessingMixin",
    "PreTrainedTokenizerBase",
    "ProcessorMixin",
)
CONSTANT_PACKAGES = ("accelerate.state", "datasets", "evaluate", "inspect", "re", "typing")
TABLE_PACKAGES = ("pandas", "polars", "pyarrow")
TRAINER_PACKAGES = (
    "accelerate",
    "lightning",
    "lightning_fabric",
    "pytorch_lightning",
    "transformers",
)
# The classes written in C whose instances consist only of attributes and items.
NATIVE_BASES = (
    object,
    dict,
    list,
    set,
    collections.OrderedDict,
    collections.defaultdict,
    collections.deque,
    types.CellType,
    types.SimpleNamespace,
)
# Bits of `type.__flags__`. A class written in Python has the first, and neither of the others.
HEAP_TYPE = 1 << 9
IMMUTABLE_OR_UNINSTANTIABLE = 1 << 8 | 1 << 7
# A container with more items is taken for data, such as a list of files, and is not searched.
MAX_ITEMS = 4096
# Python allocates its small objects above this address. A smaller number may well be a counter.
MIN_ID = 1 << 36

Result = TypeVar("Result")


class Contents(NamedTuple):
    attributes: dict[str, Any]
    # Those of a dict are its keys and values in turn.
    items: list[Any]


def cached_by_class(function: Callable[[Any], Result]) -> Callable[[Any], Result]:
    """`functools.cache` under a type that accepts classes, which mypy takes for unhashable."""
    return functools.cache(function)


def kind_of(value: Any) -> Kind:
    kind = kind_of_class(type(value))
    return Kind.OPAQUE if kind is Kind.ARRAY and not is_dense(value) else kind


@cached_by_class
def kind_of_class(cls: Any) -> Kind:
    if cls in JSON_TYPES or issubclass(cls, VALUE_TYPES + TIME_TYPES) or is_numpy(cls, "generic"):
        return Kind.VALUE
    if issubclass(cls, COMPOSITE_TYPES):
        return Kind.COMPOSITE
    if issubclass(cls, Tensor) or is_numpy(cls, "ndarray"):
        return Kind.ARRAY
    if cls is types.FunctionType:
        return Kind.FUNCTION
    if is_generator_class(cls):
        return Kind.GENERATOR
    if issubclass(cls, torch.jit.ScriptModule) or is_from(cls, TABLE_PACKAGES):
        return Kind.OPAQUE
    if not (issubclass(cls, nn.Module) or has_base(cls, CALLBACK_CLASSES)) and is_constant(cls):
        return Kind.CONSTANT
    is_library_iterator = hasattr(cls, "__next__") and not is_job_class(cls)
    return Kind.HOLDER if native_base(cls) and not is_library_iterator else Kind.OPAQUE


def is_constant(cls: Any) -> bool:
    # The older class of this name is in `torch.cuda`, whose other objects are harmless.
    if issubclass(cls, torch.amp.GradScaler):
        return False
    if is_harmless(cls) or cls is object or issubclass(cls, CONSTANT_TYPES):
        return True
    return has_base(cls, PREPROCESSOR_CLASSES) or is_from(cls, CONSTANT_PACKAGES)


def is_generator_class(cls: type) -> bool:
    is_numpy_generator = is_numpy(cls, "random.Generator") or is_numpy(cls, "random.RandomState")
    return cls in (torch.Generator, random.Random) or is_numpy_generator


def has_base(cls: type, names: tuple[str, ...]) -> bool:
    """Whether `cls` is or derives from a library's class with one of these names."""
    return any(base.__name__ in names and not is_job_class(base) for base in cls.__mro__)


def is_from(cls: type, packages: tuple[str, ...]) -> bool:
    prefixes = tuple(f"{package}." for package in packages)
    return any(
        f"{base.__module__}.".startswith(prefixes) and not is_job_class(base)
        for base in cls.__mro__
        if base not in (typing.Generic, typing.Protocol)
    )


def is_dense(array: Any) -> bool:
    if not isinstance(array, Tensor):
        return not array.dtype.hasobject and type(array).__name__ == "ndarray"
    if nn.parameter.is_lazy(array) or type(array).__torch_dispatch__ != Tensor.__torch_dispatch__:
        return False
    is_special = array.is_meta or array.is_nested or array.is_quantized
    return array.layout is torch.strided and not is_special


def is_id(value: Any, ids: Container[int]) -> bool:
    """A script may keep the ids of parameters or modules, which differ on each rank."""
    return type(value) is int and value >= MIN_ID and value in ids


def is_log(value: Any) -> bool:
    """Whether training can't depend on `value`, as with a progress bar, a lock or a log file."""
    cls: type = type(value)
    if is_harmless(cls):
        return kind_of_class(cls) is Kind.CONSTANT
    if issubclass(cls, io.IOBase):
        return bool(value.closed or value.writable())
    return cls.__module__ == "_thread"


@cached_by_class
def native_base(cls: type) -> Any:
    """The one of NATIVE_BASES that `cls` extends in Python, or None."""
    if cls in NATIVE_BASES:
        return cls
    if cls is typing.Generic:
        return object
    has_python_flags = cls.__flags__ & (HEAP_TYPE | IMMUTABLE_OR_UNINSTANTIABLE) == HEAP_TYPE
    has_native_constructor = isinstance(vars(cls).get("__new__"), types.BuiltinFunctionType)
    return native_base(cls.__base__) if has_python_flags and not has_native_constructor else None


def new_holder(cls: type, max_length: int | None) -> Any:
    """An instance without contents. `max_length` is for a deque."""
    holder = native_base(cls).__new__(cls)
    if max_length is not None:
        collections.deque.__init__(holder, maxlen=max_length)
    return holder


def max_length_of(holder: Any) -> int | None:
    return holder.maxlen if native_base(type(holder)) is collections.deque else None


def read(holder: Any) -> Contents:
    base = native_base(type(holder))
    attributes = attributes_of(holder)
    # An empty cell compares equal to a new one.
    if base is types.CellType and holder != types.CellType():
        attributes["cell_contents"] = holder.cell_contents
    if base is collections.defaultdict:
        attributes["default_factory"] = holder.default_factory
    if issubclass(base, dict):
        return Contents(attributes, list(chain.from_iterable(base.items(holder))))
    return Contents(attributes, list(base.__iter__(holder)) if hasattr(base, "__iter__") else [])


def write(holder: Any, contents: Contents) -> None:
    present = read(holder).attributes
    for name in present.keys() - contents.attributes.keys():
        if is_slot(holder, name):
            object.__delattr__(holder, name)
        else:
            del vars(holder)[name]
    for name, value in contents.attributes.items():
        if is_slot(holder, name):
            object.__setattr__(holder, name, value)
        else:
            vars(holder)[name] = value
    base = native_base(type(holder))
    if not hasattr(base, "clear"):
        return
    base.clear(holder)
    if issubclass(base, dict):
        for key, value in zip(contents.items[::2], contents.items[1::2], strict=True):
            base.__setitem__(holder, key, value)
    elif base is set:
        set.update(holder, contents.items)
    else:
        base.extend(holder, contents.items)


def is_slot(holder: Any, name: str) -> bool:
    cls: type = type(holder)
    if not cls.__dictoffset__:
        return True
    return any(type(vars(base).get(name)) is types.MemberDescriptorType for base in cls.__mro__)


def parts_of(composite: Any) -> list[Any]:
    """The objects from which `compose` builds an equal one."""
    cls: type = type(composite)
    if issubclass(cls, weakref.ref):
        return [composite()]
    if cls in weakref.ProxyTypes:
        try:
            return [composite.__repr__.__self__]
        except ReferenceError:
            return [None]
    if cls is types.MethodType:
        return [composite.__func__, composite.__self__]
    if cls is slice:
        return [composite.start, composite.stop, composite.step]
    if issubclass(cls, functools.partial):
        keywords = tuple(composite.keywords.items())
        return [composite.func, composite.args, keywords, tuple(vars(composite).items())]
    return list(composite)


def compose(cls: Any, parts: list[Any]) -> Any:
    if issubclass(cls, WEAK_TYPES):
        # A new set is freed at once, which leaves a dead reference.
        target = set() if parts[0] is None else parts[0]
        return weakref.proxy(target) if cls in weakref.ProxyTypes else weakref.ref(target)
    if cls in (types.MethodType, slice):
        return cls(*parts)
    if issubclass(cls, functools.partial):
        function, arguments, keywords, attributes = parts
        partial = functools.partial.__new__(cls, function, *arguments, **dict(keywords))
        vars(partial).update(attributes)
        return partial
    return tuple.__new__(cls, parts) if hasattr(cls, "_fields") else cls(parts)


def leaves_of(value: Any) -> Iterator[Any]:
    """`value` itself, or the objects inside it if it is a composite."""
    if kind_of_class(type(value)) is not Kind.COMPOSITE:
        yield value
        return
    for part in parts_of(value):
        yield from leaves_of(part)


def own_cells(function: types.FunctionType) -> dict[str, types.CellType]:
    """The cells of a closure that belong to the job. A library's others hold its own caches."""
    cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
    if is_job_file(function.__code__.co_filename):
        return {name: cell for name, cell in cells.items() if name != "__class__"}
    return {name: cell for name, cell in cells.items() if leads_to_job(cell)}


def leads_to_job(cell: types.CellType) -> bool:
    classes = map(type, leaves_of(tuple(read(cell).attributes.values())))
    owned = (types.FunctionType, nn.Module, Tensor, torch.optim.Optimizer)
    return any(issubclass(cls, owned) or is_job_class(cls) for cls in classes)


def children_of(value: Any, kind: Kind) -> list[tuple[str, Any]]:
    """The objects that `value` refers to, each with the suffix that it adds to a path. A suffix is
    the same in every process, so it has no addresses or ids.
    """
    if kind is Kind.FUNCTION:
        children: list[tuple[str, Any]] = list(own_cells(value).items())
        if is_job_file(value.__code__.co_filename):
            children.append(("__defaults__", value.__defaults__))
            children += (value.__kwdefaults__ or {}).items()
        return [(f".{name}", child) for name, child in children]
    if kind is Kind.COMPOSITE:
        return indexed(parts_of(value))
    if kind is not Kind.HOLDER:
        return []
    attributes, items = read(value)
    children = [(f".{name}", child) for name, child in attributes.items()]
    base = native_base(type(value))
    if not issubclass(base, dict):
        return children + indexed(items)
    if len(items) <= 2 * MAX_ITEMS:
        for index, (key, item) in enumerate(base.items(value)):
            children.append((f"[{key!r}]" if type(key) is str else f"[{index}]", item))
            children.append((f".keys()[{index}]", key))
    return children


def indexed(items: list[Any]) -> list[tuple[str, Any]]:
    if len(items) > MAX_ITEMS:
        return []
    return [(f"[{index}]", item) for index, item in enumerate(items)]

"""Sorts objects by how they are copied, saved and compared, and tells the job's from libraries'."""

import collections
import datetime
import enum
import functools
import io
import numbers
import random
import sys
import types
import typing
import weakref
from collections.abc import Callable, Container
from pathlib import PurePath
from typing import Any, TypeVar

import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader, Dataset, Sampler

from convoy_worker.process.job_code import Job, short_name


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


JSON_TYPES = (type(None), bool, int, float, str)
# *Plain* values have the same `repr` in every process.
PLAIN = (type(None), str, bytes, numbers.Number, PurePath)
COLLECTIONS = (list, tuple, collections.deque, set, frozenset)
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
# Python allocates its small objects above this address. A smaller number may well be a counter.
MIN_ID = 1 << 36

Result = TypeVar("Result")


def cached_by_class(function: Callable[[Any], Result]) -> Callable[[Any], Result]:
    """`functools.cache` under a type that accepts classes, which mypy takes for unhashable."""
    return functools.cache(function)


def kind_of(value: Any) -> Kind:
    kind = kind_of_class(type(value))
    return Kind.OPAQUE if kind is Kind.ARRAY and not is_dense(value) else kind


@cached_by_class
def kind_of_class(cls: Any) -> Kind:
    if is_value_class(cls):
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


@cached_by_class
def is_value_class(cls: type) -> bool:
    is_builtin = cls in JSON_TYPES or issubclass(cls, VALUE_TYPES + TIME_TYPES)
    return is_builtin or is_numpy(cls, "generic")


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


def is_job_class(cls: type) -> bool:
    return is_job_file(getattr(sys.modules.get(cls.__module__), "__file__", None))


def is_job_file(file: str | None) -> bool:
    return bool(file and Job.script and short_name(file, Job.script))


@cached_by_class
def is_harmless(cls: type) -> bool:
    """Whether `cls` is, or derives from, a library's class that can't affect training."""
    library_names = [base.__name__ for base in cls.__mro__ if not is_job_class(base)]
    has_suffix = any(name.endswith(HARMLESS_CLASS_SUFFIXES) for name in library_names)
    return has_suffix or is_from(cls, HARMLESS_PACKAGES)


def is_unwatched(cls: type) -> bool:
    """Whether changes in its instances are no concern. Datasets have their own checks."""
    return is_harmless(cls) or issubclass(cls, Dataset | DataLoader)


def is_numpy(cls: type, name: str) -> bool:
    """Whether `cls` is the class `numpy.name`, or a subclass. Never imports NumPy."""
    module, _, class_name = f"numpy.{name}".rpartition(".")
    return issubclass(cls, getattr(sys.modules.get(module), class_name, ()))


def is_ndarray(value: Any) -> bool:
    """Whether `value` is a NumPy array that holds no Python objects."""
    return is_numpy(type(value), "ndarray") and not value.dtype.hasobject


def is_metric(cls: type) -> bool:
    return issubclass(cls, getattr(sys.modules.get("torchmetrics"), "Metric", ()))


def is_iterator(value: Any) -> bool:
    """Files don't count, since they may be read at any offset."""
    return hasattr(type(value), "__next__") and not issubclass(type(value), io.IOBase)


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

"""Encodes Python objects as JSON and arrays, keeping the references between them.

An original is encoded as its path. Any other object is *new*, and is encoded with its contents
where it first occurs, and as its number after that. A value that JSON can't represent becomes a
list whose first item names its form.

**Invariant:** decoding and encoding again gives the same result, since a restored rank must save
the same bytes as one that kept running.
"""

import datetime
import enum
import json
import random
import types
from pathlib import PurePath
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.hooks import RemovableHandle

from convoy_worker.objects import kinds
from convoy_worker.objects.contents import attributes_of, max_length_of, parts_of, read
from convoy_worker.objects.generators import get_state
from convoy_worker.objects.kinds import JSON_TYPES, Kind, is_metric, is_numpy
from convoy_worker.ranks.tracking import names
from convoy_worker.ranks.tracking.arrays import ArrayWriter, MemoryOwners, has_same_layout
from convoy_worker.ranks.tracking.baseline import (
    COMPILER_MARKS,
    Baseline,
    hook_dicts_of,
    is_default_internal,
)

# A metric of torchmetrics creates these attributes again in `__setstate__`.
METRIC_WRAPPERS = ("update", "compute", "_update_signature")


class Unstorable(Exception):
    def __init__(self, value: Any) -> None:
        self.value = value


class ObjectEncoder:
    def __init__(self, baseline: Baseline, members: list[Tensor], owners: MemoryOwners) -> None:
        """`members` are the model's present parameters and buffers, whose data is saved already."""
        self.baseline = baseline
        self.owners = owners
        self.member_ids = set(map(id, members))
        self.arrays = ArrayWriter()
        # The new objects, and the position of each among them by its id.
        self.new_objects: list[Any] = []
        self.numbers: dict[int, int] = {}
        self.new_by_address: dict[int, Tensor] = {}
        # The paths of the originals that have been referred to.
        self.referenced: set[str] = set()
        # Further objects that a rank has when it is restored: their names, by their ids.
        self.external: dict[int, str] = {}
        self.new_hook_dicts: set[int] = set()
        self.hook_numbers = dict(baseline.hook_numbers)
        # The logs, such as progress bars, that were encoded as None.
        self.dropped_logs = 0

    def encode(self, value: Any) -> Any:
        if kinds.is_id(value, self.baseline.paths):
            return ["id", self.baseline.paths[value]]
        if type(value) in JSON_TYPES:
            return value
        if id(value) in self.numbers:
            return ["again", self.numbers[id(value)]]
        if id(value) in self.external:
            return ["external", self.external[id(value)]]
        if issubclass(type(value), type) and (name := names.name_of_class(value)):
            return ["named", *name]
        if path := self.baseline.paths.get(id(value)):
            self.referenced.add(path)
            return ["original", path]
        return self.encode_new(value)

    def encode_new(self, value: Any) -> Any:
        match kinds.kind_of(value):
            case Kind.VALUE:
                return self.encode_value(value)
            case Kind.COMPOSITE:
                parts = self.encode_items(value, parts_of(value))
                return ["composite", self.encode(type(value)), parts]
            case Kind.HOLDER:
                return self.encode_holder(value)
            case Kind.ARRAY:
                return self.encode_array(value)
            case Kind.GENERATOR:
                return self.encode_generator(value)
        if type(value) in (types.FunctionType, types.BuiltinFunctionType):
            name = names.name_of(value)
            return ["named", *name] if name else self.encode_closure(value)
        # A log inside a closure, such as the context of `torch.no_grad()`, is needed to call it.
        if type(value).__module__ == "torch.autograd.grad_mode":
            return self.encode_holder(value)
        if not kinds.is_log(value):
            raise Unstorable(value)
        self.dropped_logs += 1
        return None

    def add_number(self, value: Any) -> None:
        self.numbers[id(value)] = len(self.new_objects)
        self.new_objects.append(value)

    def encode_value(self, value: Any) -> list[Any]:
        if isinstance(value, enum.Enum):
            return ["enum", self.encode(type(value)), self.encode(value.value)]
        if is_numpy(type(value), "generic"):
            return ["numpy scalar", value.tobytes().hex(), value.dtype.str]
        match value:
            case bytes():
                return ["bytes", value.hex()]
            case complex():
                return ["complex", value.real, value.imag]
            case range():
                return ["range", value.start, value.stop, value.step]
            case PurePath():
                return ["path", str(value)]
            case torch.dtype():
                return ["dtype", str(value).removeprefix("torch.")]
            case torch.device():
                return ["device", str(value)]
            case datetime.timedelta():
                return ["timedelta", value.days, value.seconds, value.microseconds]
        return ["datetime" if isinstance(value, datetime.datetime) else "date", value.isoformat()]

    def encode_holder(self, holder: Any) -> list[Any]:
        cls = self.encode(type(holder))
        self.add_number(holder)
        attributes, items = read(holder)
        if isinstance(holder, nn.Module):
            self.new_hook_dicts.update(map(id, hook_dicts_of(holder)))
            omitted = METRIC_WRAPPERS if is_metric(type(holder)) else ()
            attributes = {
                name: value
                for name, value in attributes.items()
                if name not in omitted and not is_default_internal(name, value)
            }
        encoded = {name: self.encode(attributes[name]) for name in sorted(attributes)}
        if type(holder) is RemovableHandle:
            encoded["id"] = self.encode_hook_key(holder.id)
        return [
            "holder",
            cls,
            max_length_of(holder),
            encoded,
            self.encode_items(holder, items),
        ]

    def encode_items(self, container: Any, items: list[Any]) -> list[Any]:
        if issubclass(type(container), set | frozenset):
            # The order of a set differs between processes, so new objects in it can't be numbered.
            count = len(self.new_objects)
            encoded = sorted(map(self.encode, items), key=json.dumps)
            if len(self.new_objects) > count:
                raise Unstorable(container)
            return encoded
        if not issubclass(type(container), dict):
            return list(map(self.encode, items))
        has_hooks = (
            id(container) in self.baseline.hook_dicts or id(container) in self.new_hook_dicts
        )
        encode_key = self.encode_hook_key if has_hooks else self.encode
        encoded = []
        for key, value in zip(items[::2], items[1::2], strict=True):
            encoded += [encode_key(key), self.encode(value)]
        return encoded

    def encode_hook_key(self, key: int) -> list[Any]:
        return ["hook", self.hook_numbers.setdefault(key, len(self.hook_numbers))]

    def encode_array(self, array: Any) -> list[Any]:
        if not isinstance(array, Tensor):
            if array.dtype.names:
                raise Unstorable(array)
            self.add_number(array)
            return ["array", self.arrays.add(array)]
        cls = None if type(array) is Tensor else self.encode(type(array))
        data = self.encode_data(array)
        self.add_number(array)
        is_member = id(array) in self.member_ids
        # A tensor with an autograd graph is restored without it.
        requires_grad = array.is_leaf and array.requires_grad
        gradient = array.grad if requires_grad and not is_member else None
        attributes = {} if type(array) is Tensor else vars(array)
        encoded = {
            name: self.encode(value)
            for name, value in sorted(attributes.items())
            if not name.startswith(COMPILER_MARKS)
        }
        return ["tensor", cls, data, requires_grad, encoded, self.encode(gradient)]

    def encode_data(self, tensor: Tensor) -> list[Any]:
        if id(tensor) in self.member_ids:
            strides = torch.empty_like(tensor, device="meta").stride()
            return ["empty", self.encode(tensor.dtype), tensor.shape, strides, tensor.is_cpu]
        # The result of `weight.detach()` follows the later changes of the weight.
        base = self.owners.base_of(tensor)
        if base is not None:
            offset = (tensor.data_ptr() - base.data_ptr()) // tensor.itemsize
            return ["view", self.encode(base), tensor.shape, tensor.stride(), offset]
        first = self.new_by_address.setdefault(tensor.data_ptr(), tensor)
        if first is not tensor and tensor.numel() and has_same_layout(first, tensor):
            return ["alias", self.encode(first)]
        self.owners.add(tensor)
        return ["stored", self.arrays.add(tensor)]

    def encode_generator(self, generator: Any) -> list[Any]:
        state = get_state(generator)
        if isinstance(generator, torch.Generator):
            form = [generator.device.type, self.arrays.add(state)]
        elif isinstance(generator, random.Random):
            form = ["random", self.encode(state)]
        else:
            name = "RandomState" if hasattr(generator, "get_state") else "Generator"
            form = [name, self.encode(state)]
        self.add_number(generator)
        return ["generator", *form]

    def encode_closure(self, function: Any) -> list[Any]:
        if type(function) is not types.FunctionType:
            raise Unstorable(function)
        module = function.__globals__.get("__name__", "")
        location = names.locate(module, function.__code__)
        if location is None:
            raise Unstorable(function)
        # A cell may lead back to the function, which can only be built from existing cells. So the
        # new cells are numbered first, and are filled last.
        cells = []
        new_cells = []
        for cell in function.__closure__ or ():
            if id(cell) in self.numbers or id(cell) in self.baseline.paths:
                cells.append(self.encode(cell))
            else:
                self.add_number(cell)
                cells.append(None)
                new_cells.append(cell)
        self.add_number(function)
        keywords = tuple((function.__kwdefaults__ or {}).items())
        contents = [tuple(attributes_of(cell).values()) for cell in new_cells]
        rest = (function.__defaults__, keywords, tuple(vars(function).items()), tuple(contents))
        return ["closure", module, *location, cells, self.encode(rest)]

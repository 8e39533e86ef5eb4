"""The inverse of `encoding`. It must meet the new objects in the order of their numbers."""

import datetime
import enum
import importlib
import random
import types
from collections import OrderedDict
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.hooks import RemovableHandle

from convoy_worker.objects.contents import Contents, compose, new_holder, write
from convoy_worker.objects.generators import set_state
from convoy_worker.objects.kinds import COMPOSITE_TYPES, is_metric
from convoy_worker.process.errors import StateMismatch
from convoy_worker.ranks.tracking import names
from convoy_worker.ranks.tracking.arrays import read_array
from convoy_worker.ranks.tracking.baseline import Baseline
from convoy_worker.tensors.packing import Tensors

VALUE_BUILDERS: dict[str, Callable[..., Any]] = {
    "bytes": bytes.fromhex,
    "complex": complex,
    "range": range,
    "path": Path,
    "device": torch.device,
    "timedelta": datetime.timedelta,
    "datetime": datetime.datetime.fromisoformat,
    "date": datetime.date.fromisoformat,
}


class ObjectDecoder:
    def __init__(
        self, baseline: Baseline, tensors: Tensors, external: dict[str, Any], device: torch.device
    ) -> None:
        self.baseline = baseline
        self.tensors = tensors
        self.external = external
        self.device = device
        self.new_objects: list[Any] = []
        self.hook_keys = {number: key for key, number in baseline.hook_numbers.items()}

    def decode(self, encoded: Any) -> Any:
        if type(encoded) is not list:
            return encoded
        form, *arguments = encoded
        if form in VALUE_BUILDERS:
            return VALUE_BUILDERS[form](*arguments)
        return getattr(self, "decode_" + form.replace(" ", "_"))(*arguments)

    def add(self, value: Any) -> Any:
        self.new_objects.append(value)
        return value

    def decode_again(self, number: int) -> Any:
        return self.new_objects[number]

    def decode_original(self, path: str) -> Any:
        return require(self.baseline.objects.get(path), path)

    def decode_external(self, name: str) -> Any:
        return require(self.external.get(name), name)

    def decode_named(self, module: str, name: str) -> Any:
        return require(names.find(module, name), f"{module}.{name}")

    def decode_id(self, path: str) -> int:
        return id(self.decode_original(path))

    def decode_hook(self, number: int) -> int:
        if number not in self.hook_keys:
            self.hook_keys[number] = RemovableHandle(OrderedDict()).id
        return self.hook_keys[number]

    def decode_enum(self, cls: Any, value: Any) -> Any:
        return require_class(self.decode(cls), enum.Enum)(self.decode(value))

    def decode_dtype(self, name: str) -> torch.dtype:
        dtype = vars(torch).get(name)
        return require(dtype if isinstance(dtype, torch.dtype) else None, f"the type torch.{name}")

    def decode_numpy_scalar(self, digits: str, dtype: str) -> Any:
        return importlib.import_module("numpy").frombuffer(bytes.fromhex(digits), dtype)[0]

    def decode_composite(self, cls: Any, parts: list[Any]) -> Any:
        decoded = list(map(self.decode, parts))
        return compose(require_class(self.decode(cls), COMPOSITE_TYPES), decoded)

    def decode_holder(
        self, cls: Any, max_length: int | None, attributes: dict[str, Any], items: list[Any]
    ) -> Any:
        holder = self.add(new_holder(self.decode(cls), max_length))
        decoded = vars(nn.Module()) if isinstance(holder, nn.Module) else {}
        decoded |= self.decode_attributes(attributes)
        write(holder, Contents(decoded, list(map(self.decode, items))))
        if is_metric(type(holder)):
            holder.__setstate__({})
        return holder

    def decode_attributes(self, attributes: dict[str, Any]) -> dict[str, Any]:
        return {name: self.decode(value) for name, value in attributes.items()}

    def decode_array(self, location: list[Any]) -> Any:
        return self.add(read_array(location, self.tensors))

    def decode_tensor(
        self, cls: Any, data: Any, requires_grad: bool, attributes: dict[str, Any], gradient: Any
    ) -> Tensor:
        subclass = self.decode(cls)
        tensor: Tensor = self.decode(data)
        if subclass:
            tensor = Tensor._make_subclass(subclass, tensor)
        self.add(tensor.requires_grad_(requires_grad))
        vars(tensor).update(self.decode_attributes(attributes))
        tensor.grad = self.decode(gradient)
        return tensor

    def decode_empty(self, dtype: Any, shape: list[int], strides: list[int], is_cpu: bool) -> Any:
        device = "cpu" if is_cpu else self.device
        return torch.empty_strided(shape, strides, dtype=self.decode(dtype), device=device)

    def decode_view(self, base: Any, shape: list[int], strides: list[int], offset: int) -> Any:
        tensor = self.decode(base).detach()
        return tensor.as_strided(shape, strides, tensor.storage_offset() + offset)

    def decode_alias(self, first: Any) -> Any:
        return self.decode(first).detach()

    def decode_stored(self, location: list[Any]) -> Any:
        return read_array(location, self.tensors)

    def decode_generator(self, form: str, state: Any) -> Any:
        generator: Any
        if form == "random":
            generator = random.Random()
            decoded = self.decode(state)
        elif form in ("RandomState", "Generator"):
            numpy_random = importlib.import_module("numpy.random")
            decoded = self.decode(state)
            bits_class = getattr(numpy_random, decoded["bit_generator"])
            bits = require_class(bits_class, numpy_random.BitGenerator)()
            generator = getattr(numpy_random, form)(bits)
        else:
            generator = torch.Generator(form)
            decoded = read_array(state, self.tensors)
        set_state(generator, decoded)
        return self.add(generator)

    def decode_closure(
        self, module: str, name: str, index: int, cells: list[Any], rest: Any
    ) -> types.FunctionType:
        codes = dict(enumerate(names.codes_named(module, name)))
        code = require(codes.get(index), f"{name}() in {module}")
        closure = [self.decode(cell) if cell else self.add(types.CellType()) for cell in cells]
        new_cells = [cell for cell, encoded in zip(closure, cells, strict=True) if not encoded]
        function = types.FunctionType(code, vars(names.find_module(module)), closure=tuple(closure))
        self.add(function)
        defaults, keywords, attributes, contents = self.decode(rest)
        function.__defaults__ = defaults
        function.__kwdefaults__ = dict(keywords) or None
        vars(function).update(attributes)
        for cell, content in zip(new_cells, contents, strict=True):
            if content:
                cell.cell_contents = content[0]
        return function


def require_class(value: Any, bases: Any) -> Any:
    """Decoding calls `value`, so it must not be just anything that a state names."""
    if not (isinstance(value, type) and issubclass(value, bases)):
        raise StateMismatch(f"the saved state is damaged: it has {value!r} in place of a class")
    return value


def require(value: Any, name: str) -> Any:
    if value is None:
        raise StateMismatch(
            f"the saved state refers to {name}, which the script no longer has",
            hint="use the code, callbacks and arguments with which the state was saved",
        )
    return value

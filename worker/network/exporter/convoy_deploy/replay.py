"""Runs the calls of a network file in PyTorch, so that its exporters can trace them."""
from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

import torch
from convoy_export.calls import AUXILIARY, DTYPES, MEMORY_FORMATS, NUMBERS
from convoy_export.file import STORED
from torch import Tensor

ARITHMETIC: dict[str, Any] = {f"number::{name}": function for function, name in NUMBERS.items()}
ARITHMETIC["number::getitem"] = lambda items, index: items[index]
# These operators have no effect on an evaluation in float32.
SWITCHES = ("grad::enable", "autocast::enable", AUXILIARY)
# Files have numbers for the values of these types.
ENUMERATIONS: dict[str, dict[int, Any]] = {
    "ScalarType": {number: dtype for dtype, number in DTYPES.items()},
    "MemoryFormat": {number: layout for layout, number in MEMORY_FORMATS.items()},
    "Layout": {0: torch.strided},
}


def read_tensors(path: str) -> dict[str, Tensor]:
    """Reads a safetensors file that `convoy` has already validated."""
    dtypes = {name: dtype for dtype, name in STORED.items()}
    tensors = {}
    with open(path, "rb") as file:
        header = json.loads(file.read(int.from_bytes(file.read(8), "little")))
        header.pop("__metadata__", None)
        start = file.tell()
        for name, entry in header.items():
            begin, end = entry["data_offsets"]
            file.seek(start + begin)
            content, dtype = bytearray(file.read(end - begin)), dtypes[entry["dtype"]]
            tensors[name] = (torch.frombuffer(content, dtype=dtype) if content else torch.empty(0, dtype=dtype)).reshape(entry["shape"])
    return tensors


def run(computation: Any, tensors: Mapping[str, Tensor], given: Sequence[Tensor]) -> Tensor:
    """`given` are the inputs that have no name."""
    unnamed = iter(given)
    places: list[Any] = [next(unnamed) if name is None else tensors[name] for name in computation["inputs"]]
    state = [{"at": index} for index, name in enumerate(computation["inputs"]) if name is not None]

    def value(written: Any) -> Any:
        if isinstance(written, list):
            return [value(item) for item in written]
        if not isinstance(written, dict):
            return written
        if "at" in written:
            return places[written["at"]]
        return float(written["float"]) if "float" in written else given[0].device

    for name, *arguments in computation["calls"]:
        # Buffers of whole numbers are copied back, also where nothing changed them.
        is_void = name in SWITCHES or name == "aten::copy_" and arguments[0] in state
        places.append(None if is_void else call(name, value(arguments)))
    return places[computation["output"]]


def call(name: str, values: list[Any]) -> Any:
    if name in ARITHMETIC:
        return ARITHMETIC[name](*values)
    packet, _, overload = name.removeprefix("aten::").partition(".")
    operator = getattr(getattr(torch.ops.aten, packet), overload or "default")
    positional, named = [], {}
    for argument, value in zip(operator._schema.arguments, values, strict=True):
        kind = str(argument.real_type).removeprefix("Optional[").removesuffix("]")
        if kind in ENUMERATIONS and value is not None:
            value = ENUMERATIONS[kind][value]
        if argument.kwarg_only:
            named[argument.name] = value
        else:
            positional.append(value)
    return operator(*positional, **named)

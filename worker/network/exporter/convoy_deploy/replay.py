"""Runs a network's graph (a JSON list of ATen calls) in PyTorch, so that `torch.export` can trace
it. The graph format is documented in worker/network/src/description.rs.
"""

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
# These operators have no effect on an evaluation in float32, so they are skipped.
SWITCHES = ("grad::enable", "autocast::enable", AUXILIARY)
# Graphs store arguments of these types as integers.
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
            tensors[name] = (
                torch.frombuffer(content, dtype=dtype) if content else torch.empty(0, dtype=dtype)
            ).reshape(entry["shape"])
    return tensors


def run(computation: Any, tensors: Mapping[str, Tensor], given: Sequence[Tensor]) -> Tensor:
    """Runs a graph. Its named inputs come from `tensors`, and the others from `given`."""
    unnamed = iter(given)
    # `places` holds the inputs, then each call's result. An argument {"at": i} refers to
    # `places[i]`.
    places: list[Any] = [
        next(unnamed) if name is None else tensors[name] for name in computation["inputs"]
    ]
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
        # Also skip copies into the network's own tensors: a traced graph copies integer buffers
        # back even if nothing changed them.
        is_void = name in SWITCHES or name == "aten::copy_" and arguments[0] in state
        places.append(None if is_void else call(name, value(arguments)))
    return places[computation["output"]]


def call(name: str, values: list[Any]) -> Any:
    """Calls the operator `name`. `values` has every argument of its schema, in order."""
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

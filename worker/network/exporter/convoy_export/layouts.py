"""Makes a list of calls mean the same in every memory format.

A network is traced on contiguous tensors and usually trained on channels_last ones. There a
`reshape` may copy where the trace had a view, or the reverse, and an in-place call then changes
other tensors than it did in the module. So the calls are replayed as they are written, mended
where that can happen, and replayed under channels_last to see that nothing is left.
"""
from __future__ import annotations

import functools
import math
import operator
from collections.abc import Callable, Iterator
from typing import Any

import torch
from torch import Tensor

from .calls import AUXILIARY, MEMORY_FORMATS, NUMBERS
from .problems import explaining, refuse
from .tasks import Batch, Json

# The strides of their first argument decide whether they return a view or a copy.
MAY_COPY = ("aten::reshape", "aten::reshape_as", "aten::flatten", "aten::ravel", "aten::contiguous")
# Their result, or whether they have one, depends on the strides of their first argument.
READ_STRIDES = ("aten::as_strided", "aten::as_strided_", "aten::view", "aten::view_as_complex")
ARITHMETIC: dict[str, Callable[..., Any]] = {
    "number::getitem": operator.getitem,
    **{f"number::{name}": function for function, name in NUMBERS.items()},
}
CURE = "don't modify a tensor in place through a view, and don't use `as_strided`"


def references(value: Json) -> Iterator[int]:
    """The indexes of the values that an argument refers to."""
    if isinstance(value, list):
        for item in value:
            yield from references(item)
    elif isinstance(value, dict) and "at" in value:
        yield value["at"]


def overload(name: str) -> Any:
    packet, _, variant = name.removeprefix("aten::").partition(".")
    return getattr(getattr(torch.ops.aten, packet), variant or "default")


class Replay:
    """One run of the calls as workers make them, with every value that it made."""

    def __init__(self, computation: Json, inputs: list[Tensor], learns: bool = False) -> None:
        self.learns = learns
        self.values: list[Any] = list(inputs)
        # By the index of their result.
        self.calls: dict[int, Json] = dict(enumerate(computation["calls"], len(inputs)))
        # The index of a call, and that of a value that it changes in place.
        self.writes: list[tuple[int, int]] = []
        # The network's own tensors outlive the run, as its output does.
        own = [index for index, name in enumerate(computation["inputs"]) if name is not None]
        self.last_read: dict[int, float] = {}
        with torch.set_grad_enabled(learns), torch.random.fork_rng([]):
            for index, (name, *arguments) in self.calls.items():
                self.values.append(self.call(index, name, arguments))
                if name != "aten::sym_size.int":
                    self.last_read |= dict.fromkeys(references(arguments), index)
        self.last_read |= dict.fromkeys([*own, computation["output"]], math.inf)

    @functools.cached_property
    def storages(self) -> list[set[int]]:
        return [storages(value) for value in self.values]

    def call(self, index: int, name: str, arguments: list[Json]) -> Any:
        if name == "grad::enable":
            torch.set_grad_enabled(self.learns and arguments[0])
        if name in ("grad::enable", "autocast::enable", AUXILIARY):
            return None
        given = [self.resolve(argument) for argument in arguments]
        if name in ARITHMETIC:
            return ARITHMETIC[name](*given)
        target, positional, named = overload(name), [], {}
        for parameter, argument, value in zip(target._schema.arguments, arguments, given, strict=True):
            if parameter.alias_info and parameter.alias_info.is_write:
                self.writes += [(index, written) for written in references(argument)]
            if parameter.kwarg_only:
                named[parameter.name] = value
            else:
                positional.append(value)
        return target(*positional, **named)

    def resolve(self, value: Json) -> Any:
        if isinstance(value, list):
            return [self.resolve(item) for item in value]
        if not isinstance(value, dict):
            return value
        if "at" in value:
            return self.values[value["at"]]
        return float(value["float"]) if "float" in value else torch.device("cpu")

    def aliases(self, index: int) -> list[int]:
        """All values that share memory with this one, the one that allocated it first."""
        return [other for other, own in enumerate(self.storages) if own & self.storages[index]]

    def observers(self, call: int, written: int) -> list[int]:
        """The earlier values through which a write is seen afterwards."""
        earlier = (alias for alias in self.aliases(written) if alias < call)
        return [alias for alias in earlier if self.last_read.get(alias, 0) > call]

    def first_arguments(self, names: tuple[str, ...]) -> dict[int, int]:
        """For each call of these operators, the index of its first argument."""
        return {index: call[1]["at"] for index, call in self.calls.items()
                if call[0].partition(".")[0] in names}

    def may_copy(self) -> dict[int, int]:
        formats = (MEMORY_FORMATS[torch.contiguous_format], MEMORY_FORMATS[torch.channels_last])
        conversions = self.first_arguments(("aten::to",)).items()
        with_format = {index: one for index, one in conversions if self.calls[index][-1] in formats}
        return self.first_arguments(MAY_COPY) | with_format

    def behaviour(self) -> tuple[list[list[int]], list[Any]]:
        """All that a memory format can change, apart from rounding."""
        strided = [self.values[one] for one in self.first_arguments(READ_STRIDES).values()]
        strides = [[step for step, size in zip(one.stride(), one.shape, strict=True) if size > 1] for one in strided]
        return [self.observers(call, written) for call, written in self.writes], strides


def storages(value: Any) -> set[int]:
    tensors = value if isinstance(value, (list, tuple)) else [value]
    return {one.untyped_storage().data_ptr() for one in tensors if isinstance(one, Tensor) and one.numel()}


def repairs(traced: Replay, arguments: list[int]) -> dict[int, Json]:
    """Calls to pass values through, by their index, so that they behave as in the trace."""
    # A step that is computed again must find its images as they were.
    changed = {alias for _, written in traced.writes for alias in arguments if traced.storages[alias] & traced.storages[written]}
    found: dict[int, Json] = {index: ["aten::clone", {"at": index}, None] for index in changed}
    pinned = list(traced.first_arguments(READ_STRIDES).values())
    for index, source in traced.may_copy().items():
        is_view = bool(traced.storages[index] & traced.storages[source])
        memory = traced.storages[index] | traced.storages[source]
        writes = [(call, written) for call, written in traced.writes
                  if call > index and traced.storages[written] & memory]
        if writes and not is_view:
            found[index] = ["aten::clone", {"at": index}, None]
        elif any(traced.observers(call, written) for call, written in writes):
            pinned.append(source)
    # With the strides of the trace where memory is allocated, all views of it have them too.
    for index in pinned:
        tensors = (alias for alias in traced.aliases(index) if isinstance(traced.values[alias], Tensor))
        root = next(tensors, index)
        for layout in (torch.contiguous_format, torch.channels_last):
            if traced.values[root].is_contiguous(memory_format=layout):
                call = "aten::clone" if root in found else "aten::contiguous"
                found[root] = [call, {"at": root}, MEMORY_FORMATS[layout]]
                break
    return found


def inserted(computation: Json, after: dict[int, Json]) -> Json:
    """With each of these calls right after the value that it takes, and read instead of it."""
    inputs = len(computation["inputs"])
    moved = {index: index for index in range(inputs)}
    calls: list[Json] = []
    lines: list[str | None] = []

    def renumbered(value: Json) -> Json:
        if isinstance(value, list):
            return [renumbered(item) for item in value]
        return {"at": moved[value["at"]]} if isinstance(value, dict) and "at" in value else value

    for index, own in enumerate([None] * inputs + computation["calls"]):
        for call in filter(None, (own, after.get(index))):
            calls.append(renumbered(call))
            lines.append(computation["lines"][index - inputs] if index >= inputs else None)
            moved[index] = inputs + len(calls) - 1
    return {**computation, "calls": calls, "lines": lines, "output": moved[computation["output"]]}


def for_any_layout(computation: Json, tensors: dict[str, Tensor], given: Batch) -> Json:
    """The calls, mended if need be. `tensors` are the network's by name, `given` its arguments."""

    def replay(calls: Json, layout: torch.memory_format) -> Replay:
        arguments = iter(given)
        inputs = [next(arguments) if name is None else tensors[name] for name in calls["inputs"]]
        # Workers lay out images, outputs and parameters in the job's format.
        follows = [one.ndim == 4 and (one is given[0] or one.requires_grad) for one in inputs]
        return Replay(calls, [one.detach().clone(memory_format=layout if does else torch.preserve_format)
                              for one, does in zip(inputs, follows, strict=True)])

    with explaining("the exported graph failed", None):
        traced = replay(computation, torch.preserve_format)
    if after := repairs(traced, [index for index, name in enumerate(computation["inputs"]) if name is None]):
        expected = traced.values[computation["output"]]
        computation = inserted(computation, after)
        traced = replay(computation, torch.preserve_format)
        if not torch.allclose(traced.values[computation["output"]], expected, 0, 0, equal_nan=True):
            refuse(f"the model depends on the memory layout of its tensors: {CURE}")
    behaviour = traced.behaviour()
    del traced
    with explaining("the exported graph failed on channels_last tensors", None, f"; {CURE}"):
        found = replay(computation, torch.channels_last).behaviour()
    if found != behaviour:
        refuse(f"the model would give different results on channels_last tensors: {CURE}")
    return computation

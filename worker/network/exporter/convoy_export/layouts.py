"""Makes an exported graph (a list of ATen calls) give the same results in every memory format.

A network is traced on contiguous tensors, but usually trained on channels_last ones. In that
format a `reshape` may copy where the trace made a view, or the reverse, so that a later in-place
call changes different tensors. This module replays the calls as traced, inserts `clone` or
`contiguous` calls where that can happen, and replays them in channels_last to verify the repair.

Calls refer to values by index: the graph's inputs come first, then the result of each call.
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

# Operators that return either a view or a copy, depending on the strides of their first argument.
MAY_COPY = ("aten::reshape", "aten::reshape_as", "aten::flatten", "aten::ravel", "aten::contiguous")
# Operators whose result, or whether they fail, depends on the strides of their first argument.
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
    """Runs a graph the way a worker does, and keeps every value and every in-place write."""

    def __init__(self, computation: Json, inputs: list[Tensor], learns: bool = False) -> None:
        self.learns = learns
        self.values: list[Any] = list(inputs)
        # The calls, keyed by the index of their result.
        self.calls: dict[int, Json] = dict(enumerate(computation["calls"], len(inputs)))
        # Pairs of a call's index and the index of a value that the call changes in place.
        self.writes: list[tuple[int, int]] = []
        # `last_read` maps each value to the last call that reads it. The network's own tensors and
        # the output outlive the run, so they count as read forever.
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
        for parameter, argument, value in zip(
            target._schema.arguments, arguments, given, strict=True
        ):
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
        """All values that share memory with value `index`, in order of creation."""
        return [other for other, own in enumerate(self.storages) if own & self.storages[index]]

    def observers(self, call: int, written: int) -> list[int]:
        """The earlier values that share memory with `written` and are read after `call`."""
        earlier = (alias for alias in self.aliases(written) if alias < call)
        return [alias for alias in earlier if self.last_read.get(alias, 0) > call]

    def first_arguments(self, names: tuple[str, ...]) -> dict[int, int]:
        """For each call of these operators, the index of its first argument."""
        return {
            index: call[1]["at"]
            for index, call in self.calls.items()
            if call[0].partition(".")[0] in names
        }

    def may_copy(self) -> dict[int, int]:
        """Maps each call that may return either a view or a copy to its first argument."""
        formats = (MEMORY_FORMATS[torch.contiguous_format], MEMORY_FORMATS[torch.channels_last])
        conversions = self.first_arguments(("aten::to",)).items()
        with_format = {index: one for index, one in conversions if self.calls[index][-1] in formats}
        return self.first_arguments(MAY_COPY) | with_format

    def behaviour(self) -> tuple[list[list[int]], list[Any]]:
        """Everything that the memory format can change, apart from rounding: which values see each
        write, and the strides that stride-dependent operators get.
        """
        strided = [self.values[one] for one in self.first_arguments(READ_STRIDES).values()]
        strides = [
            [step for step, size in zip(one.stride(), one.shape, strict=True) if size > 1]
            for one in strided
        ]
        return [self.observers(call, written) for call, written in self.writes], strides


def storages(value: Any) -> set[int]:
    tensors = value if isinstance(value, (list, tuple)) else [value]
    return {
        one.untyped_storage().data_ptr()
        for one in tensors
        if isinstance(one, Tensor) and one.numel()
    }


def repairs(traced: Replay, arguments: list[int]) -> dict[int, Json]:
    """Returns the calls to insert so that the graph behaves as traced in any memory format, keyed
    by the index of the value that each call takes. `arguments` indexes the runtime inputs.
    """
    # Clone any runtime input that is changed in place, because a step that is recomputed must find
    # its inputs unchanged.
    changed = {
        alias
        for _, written in traced.writes
        for alias in arguments
        if traced.storages[alias] & traced.storages[written]
    }
    found: dict[int, Json] = {index: ["aten::clone", {"at": index}, None] for index in changed}
    # `pinned` lists the values that must keep their traced strides. If a call copied in the trace
    # and either side is written later, force it to copy.
    pinned = list(traced.first_arguments(READ_STRIDES).values())
    for index, source in traced.may_copy().items():
        is_view = bool(traced.storages[index] & traced.storages[source])
        memory = traced.storages[index] | traced.storages[source]
        writes = [
            (call, written)
            for call, written in traced.writes
            if call > index and traced.storages[written] & memory
        ]
        if writes and not is_view:
            found[index] = ["aten::clone", {"at": index}, None]
        elif any(traced.observers(call, written) for call, written in writes):
            pinned.append(source)
    # Fix the strides of the tensor that allocated the memory, which fixes them for all its views.
    for index in pinned:
        tensors = (
            alias for alias in traced.aliases(index) if isinstance(traced.values[alias], Tensor)
        )
        root = next(tensors, index)
        for layout in (torch.contiguous_format, torch.channels_last):
            if traced.values[root].is_contiguous(memory_format=layout):
                call = "aten::clone" if root in found else "aten::contiguous"
                found[root] = [call, {"at": root}, MEMORY_FORMATS[layout]]
                break
    return found


def inserted(computation: Json, after: dict[int, Json]) -> Json:
    """Inserts each call of `after` behind the value that it takes, and makes later calls read its
    result instead of that value.
    """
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
    """Returns the graph, repaired if necessary. `tensors` are the network's tensors by name, and
    `given` are example inputs.
    """

    def replay(calls: Json, layout: torch.memory_format) -> Replay:
        arguments = iter(given)
        inputs = [next(arguments) if name is None else tensors[name] for name in calls["inputs"]]
        # Workers lay out images, outputs and parameters in the job's format.
        follows = [one.ndim == 4 and (one is given[0] or one.requires_grad) for one in inputs]
        return Replay(
            calls,
            [
                one.detach().clone(memory_format=layout if does else torch.preserve_format)
                for one, does in zip(inputs, follows, strict=True)
            ],
        )

    with explaining("the exported graph failed", None):
        traced = replay(computation, torch.preserve_format)
    if after := repairs(
        traced, [index for index, name in enumerate(computation["inputs"]) if name is None]
    ):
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

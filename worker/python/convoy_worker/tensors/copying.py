"""Copies or packs the same named tensors in every step. Their *layout* (names, types, shapes and so
on) seldom changes, so all work for single tensors is done only when it does.
"""

import json
import sys
from collections.abc import Collection, Iterable
from operator import attrgetter, methodcaller
from typing import Any

import torch
from torch import Tensor

from convoy_worker.tensors.packing import (
    WORD_BYTES,
    Tensors,
    describe,
    flat_bytes,
    from_bytes,
    pack,
    words_for,
)

FORMAT_OF = attrgetter("dtype", "device", "shape")
STRIDES_OF = methodcaller("stride")


def layout_of(tensors: Iterable[Tensor]) -> list[Any]:
    """A value that is equal for tensors with equal types, devices, shapes and strides."""
    listed = list(tensors)
    return [*map(FORMAT_OF, listed), *map(STRIDES_OF, listed)]


def without(tensors: Tensors, names: Collection[str]) -> Tensors:
    rest = dict(tensors)
    for name in names:
        del rest[name]
    return rest


class CopyPlan:
    """Copies a list of tensors with one GPU kernel for each dtype."""

    def __init__(self, targets: dict[int, Tensor], sources: list[Tensor]) -> None:
        """`targets` is keyed by the index in `sources`, and may leave some out."""
        self.groups: dict[Any, tuple[list[Tensor], list[int]]] = {}
        for index, target in targets.items():
            kind = sources[index].dtype, sources[index].device
            group_targets, indexes = self.groups.setdefault(kind, ([], []))
            group_targets.append(target)
            indexes.append(index)

    @torch.no_grad()
    def run(self, sources: list[Tensor]) -> None:
        for targets, indexes in self.groups.values():
            group = [sources[index] for index in indexes]
            if targets[0].device == group[0].device:
                torch._foreach_copy_(targets, group)
                continue
            for target, source in zip(targets, group, strict=True):
                target.copy_(source, non_blocking=source.is_cpu)


class Copies:
    """Holds a copy of named tensors, and reuses its memory. Tied tensors stay tied."""

    def __init__(self) -> None:
        self.tensors: Tensors = {}
        self.layout: list[Any] = []
        self.plan = CopyPlan({}, [])

    def update(self, tensors: Tensors) -> None:
        sources = list(tensors.values())
        first_indexes: dict[int, int] = {}
        # For each tensor, the index at which the same object first occurs.
        ties = [first_indexes.setdefault(id(source), index) for index, source in enumerate(sources)]
        layout = [list(tensors), ties, layout_of(sources)]
        if layout != self.layout:
            self.allocate(tensors, ties)
            self.layout = layout
        self.plan.run(sources)

    @torch.no_grad()
    def allocate(self, tensors: Tensors, ties: list[int]) -> None:
        targets: dict[int, Tensor] = {}
        # The ids of the targets, so that no memory is given out twice.
        used: set[int] = set()
        for index, (name, source) in enumerate(tensors.items()):
            if ties[index] != index:
                continue
            copy = self.tensors.get(name)
            if copy is None or id(copy) in used or layout_of([copy]) != layout_of([source]):
                copy = torch.empty_like(source)
            targets[index] = copy
            used.add(id(copy))
        self.tensors = {name: targets[index] for name, index in zip(tensors, ties, strict=True)}
        self.plan = CopyPlan(targets, list(tensors.values()))


class Packer:
    """Gives the result of `packing.pack`, but on `device`. The last tensor's layout may change at
    no cost, since that one usually holds JSON.
    """

    def __init__(self, device: torch.device) -> None:
        self.device = device
        self.zeros = torch.zeros(WORD_BYTES, dtype=torch.uint8, device=device)
        self.layout: list[Any] = []

    def pack(self, tensors: Tensors) -> Tensor:
        if not tensors:
            return pack(tensors).to(self.device, non_blocking=True)
        fixed = dict(tensors)
        last_name, last = fixed.popitem()
        sources = list(fixed.values())
        layout = [list(fixed), list(map(FORMAT_OF, sources))]
        if layout != self.layout:
            self.allocate(fixed)
            self.layout = layout
        self.plan.run(sources)
        (last_entry,) = describe({last_name: last})
        header = f"[{self.header_entries}{json.dumps(last_entry)}]".encode()
        start = bytearray(len(header).to_bytes(WORD_BYTES, sys.byteorder))
        start += header + bytes(-len(header) % WORD_BYTES)
        padding = self.zeros[: -last.nbytes % WORD_BYTES]
        parts = [from_bytes(start, "U8", [-1]), self.body, flat_bytes(last), padding]
        on_device = [part.to(self.device, non_blocking=True) for part in parts]
        return torch.cat(on_device).view(torch.int64)

    def allocate(self, tensors: Tensors) -> None:
        self.header_entries = "".join(f"{json.dumps(entry)}, " for entry in describe(tensors))
        sources = list(tensors.values())
        sizes = [words_for(source.nbytes) * WORD_BYTES for source in sources]
        self.body = torch.zeros(sum(sizes), dtype=torch.uint8, device=self.device)
        targets = {}
        for index, (source, part) in enumerate(zip(sources, self.body.split(sizes), strict=True)):
            if source.numel():
                targets[index] = part[: source.nbytes].view(source.dtype).view(source.shape)
        self.plan = CopyPlan(targets, sources)

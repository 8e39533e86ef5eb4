"""Restores saved values in place, into the tensors, arrays and containers that a script's `setup()`
created. These objects are called *originals*.

A module, hook or closure may also refer to an original. If a restore replaced it with a copy, that
reference would keep pointing to the stale object.
"""

from collections import deque
from collections.abc import Container, Iterator
from typing import Any

import torch
from torch import Tensor

from convoy_worker.objects.kinds import is_numpy
from convoy_worker.ranks.state_parts import items_of
from convoy_worker.tensors.packing import is_expanded

# Where a value is: the path of the nearest dict or list that also holds modules or optimizers, and
# then the keys and indexes that lead on from it. The state's own path is "". For example, in
# {"history": {"loss": []}, "gan": {"model": model, "pool": []}}, the two lists are at
# ("", "history", "loss") and ("gan", "pool").
Location = tuple[Any, ...]
CONTAINER_TYPES = (dict, list, tuple, deque)


class Originals:
    """The originals of one rank. `values` is always a `StateParts.values`: the state's entries
    without a `state_dict`, by the path of their container and then by key.
    """

    def __init__(self, values: dict[str, dict[Any, Any]], global_ids: Container[int]) -> None:
        """Skips the objects in `global_ids`. A worker's ranks share those, so restoring one in
        place would change the other ranks. Each rank gets its own copy instead.
        """
        self.objects: dict[Location, Any] = {}
        for path, entries in values.items():
            self.objects.update(find_mutable((path,), entries, global_ids))
        # The locations at which a step has put a different object. A location stays in this set
        # even if the original is put back, because a rank restored in the meantime would have only
        # a copy of it.
        self.replaced: set[Location] = set()

    def note_replaced(self, values: dict[str, dict[Any, Any]]) -> None:
        """Call this before each save, since `replaced` is stored with the state."""
        self.replaced.update(
            location
            for location, original in self.objects.items()
            if look_up(values, location) is not original
        )

    def remaining(self) -> list[Any]:
        """The originals that no step has replaced."""
        return [
            original for location, original in self.objects.items() if location not in self.replaced
        ]

    def refill(self, location: Location, value: Any) -> Any:
        """Returns an object with the content of the saved `value`: the original at `location`,
        filled with it, or else `value` itself. Nested values are refilled first, which changes
        `value`.
        """
        if isinstance(value, CONTAINER_TYPES):
            # Refill the items first, and put those that are now originals into the container.
            refilled = {key: self.refill((*location, key), item) for key, item in items_of(value)}
            changes = {key: item for key, item in refilled.items() if item is not value[key]}
            value = with_items(value, changes)
        if location in self.replaced or location not in self.objects:
            return value
        return fill(self.objects[location], value)


def find_mutable(
    location: Location, container: Any, global_ids: Container[int]
) -> Iterator[tuple[Location, Any]]:
    for key, item in items_of(container):
        if id(item) in global_ids:
            continue
        if is_mutable(item):
            yield (*location, key), item
        if isinstance(item, CONTAINER_TYPES):
            yield from find_mutable((*location, key), item, global_ids)


def look_up(value: Any, location: Location) -> Any:
    """Returns the value at `location`, or None if there is none."""
    for key in location:
        if isinstance(value, dict):
            value = dict.get(value, key)
        elif isinstance(value, CONTAINER_TYPES) and isinstance(key, int) and 0 <= key < len(value):
            value = value[key]
        else:
            return None
    return value


def with_items(container: Any, changes: dict[Any, Any]) -> Any:
    """Changes `container` in place and returns it. A tuple can't be changed, so it is rebuilt."""
    if isinstance(container, tuple) and changes:
        make = getattr(container, "_make", tuple)
        return make(changes.get(index, item) for index, item in enumerate(container))
    mutable: Any = container
    for key, item in changes.items():
        mutable[key] = item
    return container


def fill(original: Any, value: Any) -> Any:
    """Copies `value` into `original` and returns that, or returns `value` if it does not fit."""
    if original is value or not isinstance(original, type(value)):
        return value
    if is_array(original):
        if (original.shape, original.dtype) != (value.shape, value.dtype):
            return value
        if original.flags.writeable:
            original[...] = value
    elif isinstance(original, Tensor):
        fill_tensor(original, value)
    elif isinstance(original, dict):
        original.clear()
        for key, item in value.items():
            original[key] = item
    elif isinstance(original, set):
        original.clear()
        original.update(value)
    else:
        original.clear()
        original.extend(value)
    return original


@torch.no_grad()
def fill_tensor(original: Tensor, value: Tensor) -> None:
    fits = (
        original.shape == value.shape
        and original.dtype == value.dtype
        and original.device == value.device
    )
    if not fits:
        # Replace the memory but keep the tensor object, so that references to it stay valid.
        original.data = value
    # The result of `expand()` can't be written to, so it counts as a constant.
    elif not is_expanded(original):
        original.copy_(value)


def is_mutable(value: Any) -> bool:
    return isinstance(value, Tensor | dict | list | deque | set) or is_array(value)


def is_array(value: Any) -> bool:
    """Whether `value` is a NumPy array. A 0-d array does not count: it is stored as a number."""
    return is_numpy(type(value), "ndarray") and value.ndim > 0

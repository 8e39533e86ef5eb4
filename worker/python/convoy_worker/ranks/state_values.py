"""Saves and restores the *values* in the dict that a script's `setup()` returns: the entries, such
as counters, lists and tensors, that have no `state_dict` of their own.

`StateParts` groups them by *container*: that dict itself, whose *path* is "", or something nested
in it, such as a list of optimizers. A value is *plain* if it holds only numbers and the like (see
`is_plain`), so that it is cheap to copy and compare. A tensor is not plain.
"""

import copy
from collections import deque
from collections.abc import Container
from typing import Any

from torch import Tensor

from convoy_worker.objects.kinds import JSON_TYPES, is_numpy
from convoy_worker.ranks.originals import Originals
from convoy_worker.ranks.state_parts import StateParts, items_of

# The values of each container, by its path.
Values = dict[str, dict[Any, Any]]


class StateValues:
    """Entries that are unchanged since `setup()` are not saved, so that a job started from the
    checkpoint with different parameters gets its own values for them. Tensors, arrays, sets and
    deques are always saved, since no initial copy is kept to compare them with.
    """

    def __init__(self, initial: StateParts, global_ids: Container[int]) -> None:
        """`global_ids` identifies the objects that all of a worker's ranks share."""
        self.initial: Values = {
            path: {key: copy_if_plain(value) for key, value in values.items()}
            for path, values in initial.values.items()
        }
        # The tensors and containers that `setup()` created. A restore fills them in place, because
        # a module or a closure may refer to them too.
        self.originals = Originals(initial.values, global_ids)

    def describe(self, parts: StateParts) -> dict[str, Any]:
        """Returns the differences from `setup()`: the changed or new entries ("values"), the
        deleted keys ("removed"), and the locations that hold another object now ("replaced").
        """
        self.originals.note_replaced(parts.values)
        return {
            "values": {
                path: changed_entries(self.initial[path], values)
                for path, values in parts.values.items()
            },
            "removed": {
                path: [key for key in self.initial[path] if key not in values]
                for path, values in parts.values.items()
            },
            "replaced": set(self.originals.replaced),
        }

    def restore(self, parts: StateParts, described: dict[str, Any]) -> None:
        self.originals.replaced = set(described["replaced"])
        for path, container in parts.containers.items():
            initial = self.initial[path]
            # Start from the initial entries, overlay the saved ones, and copy the result into the
            # objects that `setup()` created.
            values = {
                key: copy_if_plain(value)
                for key, value in initial.items()
                if key not in described["removed"][path]
            }
            for key, value in described["values"][path].items():
                values[key] = with_types_of(initial.get(key), value)
            values = {
                key: self.originals.refill((path, key), value) for key, value in values.items()
            }
            # A tuple's entries can't be set. `refill` has restored its mutable ones in place.
            if not isinstance(container, tuple):
                set_entries(container, list(parts.values[path]), values)


def set_entries(container: Any, present_keys: list[Any], values: dict[Any, Any]) -> None:
    """Replaces the container's values, now at `present_keys`, with `values`. Its other entries,
    such as modules, stay.
    """
    # Delete in reverse order, so that the indexes stay valid if the container is a list.
    for key in reversed(present_keys):
        if key not in values:
            del container[key]
    for key, value in values.items():
        if isinstance(container, list) and key == len(container):
            container.append(value)
        else:
            container[key] = value


def changed_entries(initial: dict[Any, Any], values: dict[Any, Any]) -> dict[Any, Any]:
    return {
        key: value
        for key, value in values.items()
        if key not in initial or not is_unchanged(initial[key], value)
    }


def is_unchanged(initial: Any, value: Any) -> bool:
    if type(initial) is not type(value):
        return False
    if is_plain(value) and is_plain(initial):
        # Unlike `==`, comparing reprs distinguishes 1 from 1.0, and notices a different order of
        # keys.
        return repr(initial) == repr(value)
    if type(value) is tuple and len(value) == len(initial):
        return all(map(is_unchanged, initial, value))
    # Being the same object proves nothing for data such as a tensor, which may change in place.
    return initial is value and not is_data(value)


def is_data(value: Any) -> bool:
    """Whether `value` is saved. Anything else, such as a function, is treated as a constant."""
    is_builtin = isinstance(value, (*JSON_TYPES, Tensor, dict, list, tuple, set, deque))
    return is_builtin or is_numpy(type(value), "ndarray")


def is_plain(value: Any) -> bool:
    """Whether it is a JSON scalar, or a list, tuple or dict of plain values."""
    if isinstance(value, dict | list | tuple):
        return all(is_plain(item) for _, item in items_of(value))
    return type(value) in JSON_TYPES


def copy_if_plain(value: Any) -> Any:
    return copy.deepcopy(value) if is_plain(value) else value


def with_types_of(template: Any, value: Any) -> Any:
    """Gives `value` the container types of `template`. This is needed because encoding turns a
    `defaultdict` or a named tuple into its base class.
    """
    if isinstance(template, dict) and isinstance(value, dict):
        result = copy.copy(template)
        result.clear()
        for key, item in value.items():
            result[key] = with_types_of(template.get(key), item)
        return result
    if (
        isinstance(template, tuple)
        and isinstance(value, tuple)
        and hasattr(template, "_make")
        and len(template) == len(value)
    ):
        return template._make(value)
    return value

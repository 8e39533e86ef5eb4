"""Handles optimizer *wrappers*: objects such as LARC, Lookahead or SAM, which hold one or more
*inner* optimizers and usually share their parameter groups.
"""

import contextlib
from typing import Any

from torch import nn


def put_back_groups(optimizer: Any, original: list[dict[str, Any]]) -> None:
    """Moves the loaded settings into the `original` list. `load_state_dict` has replaced that list,
    so a wrapper and its inner optimizer would no longer share their learning rates.
    """
    if optimizer.param_groups is original:
        return
    # Copy the groups, since they may be the very dicts that are cleared below.
    loaded = [dict(group) for group in optimizer.param_groups]
    for group, settings in zip(original, loaded, strict=True):
        group.clear()
        group.update(settings)
    # A read-only property returns the groups of inner optimizers, which are already back in place.
    with contextlib.suppress(AttributeError):
        optimizer.param_groups = original


def with_inner_optimizers(optimizer: Any, outer: tuple[Any, ...] = ()) -> list[Any]:
    """Lists each optimizer before those that hold it. `outer` are those that hold this one."""
    holders = (*outer, optimizer)
    members = []
    for attribute in getattr(optimizer, "__dict__", {}).values():
        for value in contents_of(attribute):
            if is_optimizer(value) and not any(value is holder for holder in holders):
                members += with_inner_optimizers(value, holders)
    return [*members, optimizer]


def contents_of(attribute: Any) -> list[Any]:
    if isinstance(attribute, dict):
        return list(attribute.values())
    return list(attribute) if isinstance(attribute, list | tuple) else [attribute]


def with_groups_of(own: Any, stored: Any) -> Any:
    """Gives the `stored` state of an optimizer the settings in the state `own`. Searches at any
    depth, since a wrapper may nest the states of its inner optimizers.
    """
    if isinstance(own, list) and isinstance(stored, list) and len(own) == len(stored):
        return [with_groups_of(*pair) for pair in zip(own, stored, strict=True)]
    if not (isinstance(own, dict) and isinstance(stored, dict)):
        return stored
    merged = stored.copy()
    for key in own.keys() & stored.keys():
        if key == "param_groups":
            merged[key] = merge_groups(own[key], stored[key])
        else:
            merged[key] = with_groups_of(own[key], stored[key])
    return merged


def merge_groups(own: list[dict[str, Any]], stored: list[dict[str, Any]]) -> list[dict[str, Any]]:
    if len(own) != len(stored):
        return own
    # Keep the entries that training adds to a group, such as the step count of timm's Lamb.
    return [stored_group | own_group for stored_group, own_group in zip(stored, own, strict=True)]


def is_optimizer(value: Any) -> bool:
    return hasattr(value, "param_groups") and not isinstance(value, nn.Module | type)

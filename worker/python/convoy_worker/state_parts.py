"""Finds the parts of the dict that a script's `setup()` returns."""

import argparse
import enum
import sys
import types
from collections import deque
from collections.abc import Iterable
from typing import Any

import torch
from torch import Tensor, nn

from .importing import short_name
from .rank import Rank

NAMESPACES = (argparse.Namespace, types.SimpleNamespace)
NO_OBJECTS = (dict, list, tuple, deque, Tensor, type, enum.Enum, types.ModuleType, torch.utils.data.Dataset)


class StateParts:
    """Parts are known by their path, such as `optimizers.0`. An object that can be reached in
    several ways has the first.
    """

    def __init__(self, root: dict[str, Any]) -> None:
        # Modules, parameters, optimizers, and other objects with a `state_dict`.
        self.objects: dict[str, Any] = {}
        # The dicts and lists that hold such objects, and the attributes of the script's own
        # objects.
        self.containers: dict[str, Any] = {}
        # The remaining entries of each container.
        self.values: dict[str, dict[Any, Any]] = {}
        self.seen: set[int] = set()
        self.add_container("", root)

    def add_container(self, path: str, container: Any) -> None:
        self.seen.add(id(container))
        entries = vars(container) if is_plain_object(container) else container
        values = {}
        for key, value in items_of(entries):
            if id(value) in self.seen:
                continue
            if has_own_state(value):
                self.add_object(join(path, key), value)
            elif is_container(value):
                self.add_container(join(path, key), value)
            else:
                values[key] = value
        self.containers[path] = entries
        self.values[path] = values

    def add_object(self, path: str, value: Any) -> None:
        self.seen.add(id(value))
        self.objects[path] = value
        if isinstance(value, torch.optim.Optimizer):
            # A wrapper such as SAM leaves the moments of its inner optimizer out of its
            # `state_dict`.
            for name, inner in vars(value).items():
                if isinstance(inner, torch.optim.Optimizer) and id(inner) not in self.seen:
                    self.add_object(join(path, name), inner)


def join(path: str, key: object) -> str:
    return f"{path}.{key}" if path else str(key)


def items_of(container: Any) -> Iterable[tuple[Any, Any]]:
    return container.items() if isinstance(container, dict) else enumerate(container)


def has_own_state(value: Any) -> bool:
    if isinstance(value, Tensor):
        return isinstance(value, nn.Parameter)
    return hasattr(type(value), "state_dict") and hasattr(type(value), "load_state_dict")


def is_container(value: Any) -> bool:
    if is_plain_object(value):
        return True
    return isinstance(value, dict | list | tuple) and any(has_own_state(item) or is_container(item) for _, item in items_of(value))


def is_plain_object(value: Any) -> bool:
    """An object of one of the script's own classes, such as an image pool, or one of a library that
    holds weights, such as timm's `ModelEma`.
    """
    if isinstance(value, NAMESPACES):
        return True
    if isinstance(value, NO_OBJECTS) or not type(value).__dictoffset__:
        return False
    file = getattr(sys.modules.get(type(value).__module__), "__file__", None)
    return bool(file and short_name(file, Rank.world.script)) or any(map(holds_weights, vars(value).values()))


def holds_weights(value: Any) -> bool:
    if isinstance(value, dict | list):
        return any(isinstance(item, Tensor) for _, item in items_of(value))
    if isinstance(value, nn.Module):
        return bool(value.state_dict())
    return isinstance(value, Tensor)


def is_optimizer(value: Any) -> bool:
    return hasattr(value, "param_groups") and not isinstance(value, nn.Module)


def is_scheduler(value: Any) -> bool:
    return not is_optimizer(value) and not isinstance(value, nn.Module) and is_optimizer(getattr(value, "optimizer", None))

"""Sorts the contents of the dict that a script's `setup()` returns into the parts that are saved
differently: *objects* with their own `state_dict`, the *containers* that hold them, and plain
*values*.
"""

import argparse
import enum
import types
from collections import deque
from collections.abc import Container, Iterable
from typing import Any

import torch
from torch import Tensor, nn
from torch.optim.lr_scheduler import LRScheduler, ReduceLROnPlateau

from convoy_worker.distributed.data_parallel import unwrapped
from convoy_worker.objects.kinds import is_job_class
from convoy_worker.objects.walk import MAX_ENTRIES, own_attributes
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.ranks.libraries.state import is_prepared_scheduler
from convoy_worker.state.optimizer_wrappers import is_optimizer

NAMESPACES = (argparse.Namespace, types.SimpleNamespace)
TRAINING_TYPES = (torch.optim.Optimizer, LRScheduler, torch.amp.GradScaler)
# Types whose attributes are never searched for parts.
NO_OBJECTS = (
    dict,
    list,
    tuple,
    deque,
    Tensor,
    type,
    enum.Enum,
    types.ModuleType,
    torch.utils.data.Dataset,
)


class StateParts:
    """Each part is identified by its path, such as `optimizers.0`. An object that is reachable in
    several ways gets the first path found.
    """

    def __init__(
        self,
        root: dict[str, Any],
        container_paths: Container[str] | None = None,
        searches_modules: bool = True,
    ) -> None:
        """`container_paths` lists the containers that existed after `setup()`. If it is given, any
        container that a step has added since is treated as a plain value. `searches_modules` is
        False if the modules' attributes are saved in another way.
        """
        self.container_paths = container_paths
        # Modules, parameters, optimizers, and other objects with a `state_dict`.
        self.objects: dict[str, Any] = {}
        # The dicts and lists that hold such objects, and the attributes of the script's own
        # objects.
        self.containers: dict[str, Any] = {}
        # The remaining entries of each container, by its path. The root's path is "", so
        # {"model": m, "step": 0} gives {"": {"step": 0}}.
        self.values: dict[str, dict[Any, Any]] = {}
        # The ids of the objects and containers that already have a path.
        self.seen: set[int] = set()
        self.add_container("", root)
        for path, value in list(self.objects.items()):
            if searches_modules and isinstance(value, nn.Module):
                self.add_optimizers_of(path, unwrapped(value))

    def add_container(self, path: str, container: Any) -> None:
        self.seen.add(id(container))
        entries = vars(container) if is_plain_object(container) else container
        values = {}
        for key, value in items_of(entries):
            if id(value) in self.seen:
                continue
            if has_own_state(value):
                self.add_object(join(path, key), value)
                continue
            if self.sorts_entries_of(join(path, key), value):
                self.add_container(join(path, key), value)
            else:
                values[key] = value
        self.containers[path] = entries
        self.values[path] = values

    def sorts_entries_of(self, path: str, value: Any) -> bool:
        if self.container_paths is not None and path not in self.container_paths:
            return False
        try:
            return is_container(value)
        except RecursionError:
            raise ScriptError(
                f"the state entry {path} contains itself, so it can't be saved",
                hint="remove the reference that leads back to it",
                code=Code.UNSAVED_STATE,
            ) from None

    def add_object(self, path: str, value: Any) -> None:
        self.seen.add(id(value))
        self.objects[path] = value
        # A wrapper may leave its inner object's state out of its `state_dict`, as SAM and timm's
        # `PlateauLRScheduler` do, so add the inner object too.
        if isinstance(value, torch.optim.Optimizer):
            self.add_instances(path, vars(value), (torch.optim.Optimizer,))
        elif is_scheduler(value):
            self.add_instances(path, vars(value), (ReduceLROnPlateau,))
        elif is_prepared_scheduler(value):
            # A fork can give new settings only to a scheduler that it knows as such.
            self.add_instances(path, vars(value), (LRScheduler,))

    def add_optimizers_of(self, path: str, module: nn.Module) -> None:
        """Adds the optimizers, schedulers and scalers that a module holds as attributes, which its
        `state_dict` omits. A script's trainer class may be such a module.
        """
        attributes = own_attributes(module)
        self.add_instances(path, attributes, TRAINING_TYPES)
        for name, value in attributes.items():
            if isinstance(value, dict | list | tuple) and len(value) <= MAX_ENTRIES:
                self.add_instances(join(path, name), value, TRAINING_TYPES)

    def add_instances(self, path: str, container: Any, classes: tuple[type, ...]) -> None:
        for key, value in items_of(container):
            # Skip Lightning's optimizer wrapper, which has no state of its own.
            if (
                isinstance(value, classes)
                and id(value) not in self.seen
                and not hasattr(value, "_to_lightning_optimizer")
            ):
                self.add_object(join(path, key), value)


def join(path: str, key: object) -> str:
    return f"{path}.{key}" if path else str(key)


def items_of(container: Any) -> Iterable[tuple[Any, Any]]:
    return container.items() if isinstance(container, dict) else enumerate(container)


def has_own_state(value: Any) -> bool:
    """Whether `value` is an *object*: a parameter, or something that saves itself through
    `state_dict` and `load_state_dict`.
    """
    if isinstance(value, Tensor):
        return isinstance(value, nn.Parameter)
    return hasattr(type(value), "state_dict") and hasattr(type(value), "load_state_dict")


def is_container(value: Any) -> bool:
    """Whether the entries of `value` are sorted one by one. A dict, list or tuple that holds only
    data, such as a list of losses, is a single value instead.
    """
    if is_plain_object(value):
        return True
    return isinstance(value, dict | list | tuple) and any(
        has_own_state(item) or is_container(item) for _, item in items_of(value)
    )


def is_plain_object(value: Any) -> bool:
    """Whether the attributes of `value` should be saved. That holds for an instance of the script's
    own classes, such as an image pool, and for a library object with weights, such as timm's
    `ModelEma`.
    """
    if isinstance(value, NAMESPACES) or is_script_object(value):
        return True
    return has_attributes(value) and any(map(holds_weights, vars(value).values()))


def is_script_object(value: Any) -> bool:
    return has_attributes(value) and is_job_class(type(value))


def has_attributes(value: Any) -> bool:
    # An adapter's own object may hold a Trainer, which is not state as a whole.
    if type(value).__module__.startswith("convoy_worker."):
        return False
    # `__dictoffset__` is 0 for a type whose instances have no `__dict__`.
    return bool(type(value).__dictoffset__) and not isinstance(value, NO_OBJECTS)


def holds_weights(value: Any) -> bool:
    if isinstance(value, dict | list):
        return any(isinstance(item, Tensor) for _, item in items_of(value))
    if isinstance(value, nn.Module):
        return bool(value.state_dict())
    return isinstance(value, Tensor)


def is_scheduler(value: Any) -> bool:
    """Tests for an `optimizer` attribute, since not all schedulers derive from `LRScheduler`."""
    return (
        not is_optimizer(value)
        and not isinstance(value, nn.Module)
        and is_optimizer(getattr(value, "optimizer", None))
    )

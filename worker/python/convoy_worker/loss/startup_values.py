"""Takes the Python attributes and globals of a script without ranks back to their values at
startup, for the length of a check.

A worker that joins or resumes has those values, with the job's current state loaded over them. So
if results change during the check, they depend on something that is not saved. A cache or a log
passes, however much it changes.
"""

import contextlib
import copy
import types
from collections import deque
from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor, nn

from convoy_worker.objects import contents, kinds
from convoy_worker.objects.attributes import Attributes, describe
from convoy_worker.objects.contents import UNSET, Contents, changed_names, has_same_items
from convoy_worker.objects.kinds import PLAIN
from convoy_worker.objects.walk import MAX_ITEMS, Children, cells_of, own_attributes
from convoy_worker.state.derived_entries import load_state_dict
from convoy_worker.tensors.packing import storage_address

# Of a larger tensor or array, only this many elements are compared, and no copy is kept.
MAX_ELEMENTS = 4096
CONTAINER_TYPES = (dict, list, deque, set)
HOOKS = ("_forward_hooks", "_forward_pre_hooks")


class Holder:
    """An object, class, Python module or cell of a closure, whose contents can be put back."""

    def __init__(self, path: str, owner: Any) -> None:
        self.path = path
        self.owner = owner
        self.at_startup = self.read()

    def read(self) -> Contents:
        attributes, items = contents.read(self.owner)
        if type(self.owner).__dictoffset__:
            attributes = own_attributes(self.owner)
        if not is_searched(self.owner):
            # Of a library's object, take only the settings, which no thread or cache is tied to.
            attributes = {
                name: item
                for name, item in attributes.items()
                if issubclass(type(item), PLAIN) and not str(name).startswith("_")
            }
        return Contents(attributes, items)

    def write(self, wanted: Contents) -> None:
        attributes, items = self.read()
        for name in changed_names(attributes, wanted.attributes):
            contents.assign(self.owner, name, wanted.attributes.get(name, UNSET))
        if not has_same_items(self.owner, items, wanted.items):
            contents.write_items(self.owner, wanted.items)

    def changed_paths(self) -> list[str]:
        attributes, items = self.read()
        names = changed_names(self.at_startup.attributes, attributes)
        paths = [f"{self.path}.{name}".removesuffix(".cell_contents") for name in names]
        if not has_same_items(self.owner, self.at_startup.items, items):
            paths.append(self.path)
        return paths


class WatchedValue:
    """A tensor, an array or an iterator, which changes in place."""

    def __init__(self, path: str, value: Any) -> None:
        self.path = path
        self.value = value
        self.description = describe(value, MAX_ELEMENTS)
        self.copy: Any = None
        if isinstance(value, Tensor) and value.numel() <= MAX_ELEMENTS:
            self.copy = value.detach().clone()
        elif kinds.is_ndarray(value) and value.size <= MAX_ELEMENTS:
            self.copy = value.copy()

    def has_changed(self) -> bool:
        return describe(self.value, MAX_ELEMENTS) != self.description

    @contextlib.contextmanager
    def reverted(self) -> Iterator[None]:
        """Without a copy, zeros show just as well whether results depend on the value. An iterator
        can't go back, but it gives other items each time anyway.
        """
        value = self.value
        with contextlib.ExitStack() as stack:
            if isinstance(value, Tensor):
                stack.callback(setattr, value, "data", value.data)
                value.data = torch.zeros_like(value) if self.copy is None else self.copy.clone()
            elif kinds.is_ndarray(value) and value.flags.writeable:
                stack.callback(value.__setitem__, ..., value.copy())
                value[...] = 0 if self.copy is None else self.copy
            yield


class RevertedAttributes(Attributes):
    """The objects that `StartupValues` covers."""

    def children(self, path: str, value: Any) -> Children:
        if not is_searched(value):
            return []
        children = super().children(path, value)
        if isinstance(value, nn.Module):
            children += [(f"{path}.{name}", vars(value).get(name)) for name in HOOKS]
        return children


class StartupValues:
    def __init__(self, model: nn.Module, optimizer: Any, attributes: Attributes) -> None:
        """Records the values that are reachable from the model and the job's globals."""
        self.model = model
        self.modules = attributes.modules
        reachable = RevertedAttributes({"model": model}, self.modules.values())
        groups = optimizer.param_groups
        saved = [optimizer, getattr(optimizer, "state", None), groups, *groups]
        reachable.skipped_ids = attributes.skipped_ids | set(map(id, saved))
        self.holders = [Holder(name, module) for name, module in self.modules.items()]
        self.watched: list[WatchedValue] = []
        # The memory that is saved with the state.
        self.storages = set(map(storage_address, [*model.parameters(), *model.buffers()]))
        for path, value in reachable.walk():
            if not kinds.is_value_class(type(value)) and not is_left_alone(value):
                self.add(path, value)

    def add(self, path: str, value: Any) -> None:
        if isinstance(value, Tensor):
            self.add_tensor(path, value)
        elif kinds.is_ndarray(value) or kinds.is_iterator(value):
            self.watched.append(WatchedValue(path, value))
        elif isinstance(value, CONTAINER_TYPES):
            if len(value) <= MAX_ITEMS:
                self.holders.append(Holder(path, value))
        elif isinstance(value, type | types.FunctionType):
            if value.__module__ in self.modules:
                self.holders.append(Holder(path, value))
                cells = cells_of(value) if isinstance(value, types.FunctionType) else {}
                self.holders += [Holder(f"{path}.{name}", cell) for name, cell in cells.items()]
        elif type(value).__dictoffset__:
            self.holders.append(Holder(path, value))
        if isinstance(value, nn.Module):
            # A module outside the model, such as a moving average, has weights that are not saved.
            for name, tensor in [*value._parameters.items(), *value._buffers.items()]:
                self.add_tensor(f"{path}.{name}", tensor)

    def add_tensor(self, path: str, tensor: Any) -> None:
        # Subclasses, such as quantized weights, may not support the operations on them.
        if type(tensor) not in (Tensor, nn.Parameter):
            return
        if storage_address(tensor) not in self.storages:
            self.watched.append(WatchedValue(path, tensor))

    def changed_paths(self) -> list[str]:
        paths = [path for holder in self.holders for path in holder.changed_paths()]
        return paths + [watched.path for watched in self.watched if watched.has_changed()]

    @contextlib.contextmanager
    def reverted(self) -> Iterator[None]:
        """On exit, also undoes what the block itself has assigned, so that no cache is left with
        the key of one run and the value of another.
        """
        state = self.model_state()
        with contextlib.ExitStack() as stack:
            for holder in self.holders:
                stack.callback(holder.write, holder.read())
            for holder in self.holders:
                holder.write(holder.at_startup)
            for watched in self.watched:
                if watched.has_changed():
                    stack.enter_context(watched.reverted())
            # The weights are loaded from themselves, but loading may also set attributes.
            load_state_dict(self.model, state, "model.")
            yield

    def model_state(self) -> dict[str, Any]:
        """The model's `state_dict`, with copies of the entries that `reverted` could change."""
        state = self.model.state_dict()
        weights = dict(self.model.named_parameters(remove_duplicate=False))
        buffers = dict(self.model.named_buffers(remove_duplicate=False))
        extra = state.keys() - weights.keys() - buffers.keys()
        for name in extra:
            state[name] = copy.deepcopy(state[name])
        return state


def is_searched(value: Any) -> bool:
    """Whether to go on to the objects that `value` refers to: not inside a library's object."""
    kind: type = type(value)
    if is_left_alone(value):
        return False
    return (
        issubclass(kind, (*CONTAINER_TYPES, tuple, type, nn.Module))
        or kind.__module__ in ("argparse", "builtins", "functools", "types")
        or kinds.is_job_class(kind)
    )


def is_left_alone(value: Any) -> bool:
    """Schedulers are saved, and Convoy resets metrics itself."""
    kind: type = type(value)
    if kinds.is_unwatched(kind) or str(kind.__module__).startswith("torchmetrics."):
        return True
    has_optimizer = "optimizer" in own_attributes(value)
    return has_optimizer and hasattr(kind, "state_dict") and not issubclass(kind, nn.Module)

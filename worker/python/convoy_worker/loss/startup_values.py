"""Takes the Python attributes and globals of a script without ranks back to their values at
startup, for the length of a check.

A worker that joins or resumes has those values, with the job's current state loaded over them. So
if results change during the check, they depend on something that is not saved. A cache or a log
passes, however much it changes.
"""

import contextlib
import copy
import sys
import types
from collections import OrderedDict, deque
from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader, Dataset

from convoy_worker.script.attributes import (
    MODULE_INTERNALS,
    PLAIN,
    Attributes,
    describe,
    is_derived,
    public_items,
)
from convoy_worker.script.fingerprints import is_harmless, is_iterator, is_job_class
from convoy_worker.state.derived_entries import load_state_dict
from convoy_worker.tensors.packing import storage_address

# A container that is longer at startup is taken for constant data, and is not copied.
MAX_ENTRIES = 4096
# Of a larger tensor or array, only this many elements are compared, and no copy is kept.
MAX_ELEMENTS = 4096
CONTAINER_TYPES = (dict, list, deque, set)
HOOKS = ("_forward_hooks", "_forward_pre_hooks")

# What a `Holder` refers to, by attribute name, key or index.
Entries = dict[Any, Any]


class Holder:
    """An object whose references to other objects can be read and put back: the attributes of an
    instance, a class, a function or a Python module.
    """

    def __init__(self, path: str, owner: Any) -> None:
        self.path = path
        self.owner = owner
        self.at_startup = self.read()

    def read(self) -> Entries:
        items = public_items(self.owner)
        if isinstance(self.owner, nn.Module):
            return {
                name: item
                for name, item in items
                if name not in MODULE_INTERNALS and not is_derived(self.owner, name)
            }
        if is_searched(self.owner):
            return dict(items)
        # Of a library's object, take only the settings, which no thread or cache is tied to.
        return {
            name: item
            for name, item in items
            if issubclass(type(item), PLAIN) and not str(name).startswith("_")
        }

    def write(self, entries: Entries) -> None:
        # Bypass `__setattr__`, which may forbid or redirect assignments.
        is_class = isinstance(self.owner, type)
        for name in self.keys_differing_from(entries):
            if name in entries and is_class:
                type.__setattr__(self.owner, name, entries[name])
            elif name in entries:
                vars(self.owner)[name] = entries[name]
            elif is_class:
                type.__delattr__(self.owner, name)
            else:
                del vars(self.owner)[name]

    def keys_differing_from(self, entries: Entries) -> list[Any]:
        now = self.read()
        return [
            key
            for key in entries | now
            if key not in now or key not in entries or not is_same(now[key], entries[key])
        ]

    def changed_paths(self) -> list[str]:
        return [f"{self.path}.{name}" for name in self.keys_differing_from(self.at_startup)]


class ContainerHolder(Holder):
    def read(self) -> Entries:
        # Bypass a subclass's `items`, which may build its entries, as transformers' mappings do.
        if isinstance(self.owner, OrderedDict):
            return dict(OrderedDict.items(self.owner))
        if isinstance(self.owner, dict):
            return dict(dict.items(self.owner))
        return dict(enumerate(self.owner))

    def write(self, entries: Entries) -> None:
        if not self.keys_differing_from(entries):
            return
        self.owner.clear()
        if isinstance(self.owner, dict):
            for key, item in entries.items():
                self.owner[key] = item
        elif isinstance(self.owner, set):
            self.owner.update(entries.values())
        else:
            self.owner.extend(entries.values())

    def changed_paths(self) -> list[str]:
        return [self.path] if self.keys_differing_from(self.at_startup) else []


class CellHolder(Holder):
    """The variables that a function shares with the function that has defined it."""

    def cells(self) -> dict[str, types.CellType]:
        return dict(zip(self.owner.__code__.co_freevars, self.owner.__closure__, strict=True))

    def read(self) -> Entries:
        empty = types.CellType()
        return {name: cell.cell_contents for name, cell in self.cells().items() if cell != empty}

    def write(self, entries: Entries) -> None:
        for name in self.keys_differing_from(entries):
            if name in entries:
                self.cells()[name].cell_contents = entries[name]
            else:
                del self.cells()[name].cell_contents


class WatchedValue:
    """A tensor, an array or an iterator, which changes in place."""

    def __init__(self, path: str, value: Any) -> None:
        self.path = path
        self.value = value
        self.description = describe(value, MAX_ELEMENTS)
        self.copy: Any = None
        if isinstance(value, Tensor) and value.numel() <= MAX_ELEMENTS:
            self.copy = value.detach().clone()
        elif is_array(value) and value.size <= MAX_ELEMENTS:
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
            elif is_array(value) and value.flags.writeable:
                stack.callback(value.__setitem__, ..., value.copy())
                value[...] = 0 if self.copy is None else self.copy
            yield


class RevertedAttributes(Attributes):
    """The objects that `StartupValues` covers."""

    def children(self, value: Any) -> list[tuple[str, Any]]:
        if not is_searched(value):
            return []
        children = super().children(value)
        if isinstance(value, nn.Module):
            children += [(f".{name}", vars(value)[name]) for name in HOOKS if name in vars(value)]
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
            if not isinstance(value, PLAIN) and not is_left_alone(value):
                self.add(path, value)

    def add(self, path: str, value: Any) -> None:
        if isinstance(value, Tensor):
            self.add_tensor(path, value)
        elif is_array(value) or is_iterator(value):
            self.watched.append(WatchedValue(path, value))
        elif isinstance(value, CONTAINER_TYPES):
            if len(value) <= MAX_ENTRIES:
                self.holders.append(ContainerHolder(path, value))
        elif isinstance(value, type | types.FunctionType):
            if value.__module__ in self.modules:
                self.holders.append(Holder(path, value))
                if getattr(value, "__closure__", None):
                    self.holders.append(CellHolder(path, value))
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
        or is_job_class(kind)
    )


def is_left_alone(value: Any) -> bool:
    """Datasets have their own checks, and schedulers are saved. Convoy resets metrics itself."""
    kind: type = type(value)
    if is_harmless(kind) or issubclass(kind, Dataset | DataLoader):
        return True
    if str(kind.__module__).startswith("torchmetrics."):
        return True
    has_optimizer = "optimizer" in dict(public_items(value))
    return has_optimizer and hasattr(kind, "state_dict") and not issubclass(kind, nn.Module)


def is_same(first: Any, second: Any) -> bool:
    if first is second:
        return True
    return type(first) is type(second) and isinstance(first, PLAIN) and bool(first == second)


def is_array(value: Any) -> bool:
    return isinstance(value, getattr(sys.modules.get("numpy"), "ndarray", ()))

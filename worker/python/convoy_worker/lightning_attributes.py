"""Makes the attributes of a LightningModule part of its rank's state.

With manual optimization, they hold what a loop keeps in variables: counters, flags that are set for
an epoch, the outputs of its steps, or an image pool.
"""

import copy
from numbers import Number
from typing import Any

import torch
from torch import Tensor, nn

from .encoding import JSON_TYPES
from .errors import ScriptError
from .lightning_ranks import lightning_package
from .originals import CONTAINER_TYPES, is_array
from .state_parts import StateParts, has_own_state, is_optimizer, is_script_object, items_of
from .state_values import StateValues

# What is longer at the start is taken to be data, such as a list of files. The checks watch it.
MAX_INITIAL_LENGTH = 4096


class ModuleAttributes:
    """Saves those that consist of numbers, strings, tensors and arrays, and leaves others alone."""

    def __init__(self, module: Any, global_ids: set[int]) -> None:
        self.attributes: dict[str, Any] = vars(module)
        self.excluded = {*vars(lightning_package(module).LightningModule()), "_hparams", "_hparams_initial"}
        self.excluded.update(name for name, value in self.attributes.items() if is_long(value))
        own = self.own_attributes()
        self.initial = {name: value for name, value in own.items() if is_storable(value)}
        self.initial_arrays = {name: copy_of(value) for name, value in self.initial.items() if isinstance(value, Tensor) or is_array(value)}
        self.values = StateValues(StateParts(self.initial), global_ids)
        # A state can hold these as they are.
        self.objects = {name: value for name, value in own.items() if (has_own_state(value) or is_script_object(value)) and not is_optimizer(value)}

    def own_attributes(self) -> dict[str, Any]:
        return {name: self.attributes[name] for name in sorted(self.attributes) if name not in self.excluded}

    def storable(self) -> dict[str, Any]:
        storable = {name: value for name, value in self.own_attributes().items() if is_storable(value)}
        return {name: value for name, value in storable.items() if name in self.initial or may_be_added(value)}

    def saved_names(self) -> set[str]:
        return {*self.storable(), *(name for name, value in self.objects.items() if self.attributes.get(name) is value)}

    def state_dict(self) -> dict[str, Any]:
        if names := [name for name, value in self.initial.items() if not is_storable(value)]:
            raise ScriptError(
                f"a step puts an object into self.{names[0]}, which can't be stored in a checkpoint: use only tensors, numbers, strings, lists and dicts"
            )
        described = self.values.describe(StateParts(self.initial | self.storable()))
        changed = described["values"][""]
        # A fork computes its constants from its own parameters.
        for name, initial in self.initial_arrays.items():
            if changed[name] is self.initial[name] and changed[name].shape == initial.shape and (changed[name] == initial).all():
                del changed[name]
        return described

    def load_state_dict(self, described: dict[str, Any]) -> None:
        changed = described["values"][""]
        arrays = {name: copy_of(initial) for name, initial in self.initial_arrays.items()}
        entries = dict(self.initial)
        self.values.restore(StateParts(entries), described | {"values": {"": arrays | changed}})
        for name in self.storable():
            del self.attributes[name]
        self.attributes.update({name: value for name, value in entries.items() if name in changed or name not in self.attributes})


def copy_of(array: Any) -> Any:
    return array.detach().clone() if isinstance(array, Tensor) else copy.copy(array)


def is_long(value: Any) -> bool:
    parts = vars(value).values() if is_script_object(value) else [value]
    sized = [part for part in parts if isinstance(part, CONTAINER_TYPES) or is_array(part) or (isinstance(part, Tensor) and part.ndim)]
    return any(len(part) > MAX_INITIAL_LENGTH for part in sized)


def may_be_added(value: Any) -> bool:
    """Whether an attribute that a step creates is saved."""
    if isinstance(value, Tensor):
        # One with a graph, such as the generated images, is of no use after its step.
        return value.grad_fn is None
    # A subclass, such as `defaultdict`, would be restored as its base class.
    return type(value) in CONTAINER_TYPES or not isinstance(value, CONTAINER_TYPES)


def is_storable(value: Any) -> bool:
    if isinstance(value, CONTAINER_TYPES):
        return all(is_storable(key) and is_storable(item) for key, item in items_of(value))
    if isinstance(value, Tensor):
        return value.layout == torch.strided and not isinstance(value, nn.Parameter)
    if is_array(value):
        return not value.dtype.hasobject
    # NumPy's scalars have a `dtype`.
    return type(value) in JSON_TYPES or (isinstance(value, Number) and hasattr(value, "dtype"))

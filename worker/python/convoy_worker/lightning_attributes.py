"""Makes the attributes of a LightningModule part of its rank's state.

With manual optimization, they hold what a loop keeps in variables: counters, flags that are set for
an epoch, the outputs of its steps, or an image pool.
"""

from collections import deque
from collections.abc import Sized
from numbers import Number
from typing import Any

import torch
from torch import Tensor, nn

from .encoding import JSON_TYPES
from .errors import ScriptError
from .lightning_ranks import lightning_package
from .originals import is_array
from .state_parts import StateParts, has_own_state, is_optimizer, is_script_object, items_of
from .state_values import StateValues

# What is longer at the start is taken to be data, such as a list of files. The checks watch it.
MAX_INITIAL_LENGTH = 4096


class ModuleAttributes:
    """Saves those that consist of numbers, strings, tensors and arrays."""

    def __init__(self, module: Any, global_ids: set[int]) -> None:
        self.attributes: dict[str, Any] = vars(module)
        self.excluded = {*vars(lightning_package(module).LightningModule()), "_hparams", "_hparams_initial"}
        self.excluded.update(name for name, value in self.attributes.items() if is_long(value))
        self.initial = self.storable()
        self.values = StateValues(StateParts(self.initial), global_ids)

    def objects(self) -> dict[str, Any]:
        """The attributes that a state can hold as they are."""
        own = {name: value for name, value in self.attributes.items() if name not in self.excluded and not is_optimizer(value)}
        return {name: value for name, value in own.items() if has_own_state(value) or is_script_object(value)}

    def storable(self) -> dict[str, Any]:
        own = sorted((name, value) for name, value in self.attributes.items() if name not in self.excluded)
        # A tensor with a graph, such as the generated images, is of no use after its step.
        return {name: value for name, value in own if is_storable(value) and not (isinstance(value, Tensor) and value.grad_fn)}

    def state_dict(self) -> dict[str, Any]:
        if changed := [name for name, value in self.initial.items() if not is_storable(value)]:
            raise ScriptError(f"a step puts an object into self.{changed[0]}, which can't be stored: keep tensors, numbers, strings, lists and dicts there")
        return self.values.describe(StateParts(self.initial | self.storable()))

    def load_state_dict(self, described: dict[str, Any]) -> None:
        entries = dict(self.initial)
        self.values.restore(StateParts(entries), described)
        for name in self.storable():
            del self.attributes[name]
        self.attributes.update(entries)


def is_long(value: Any) -> bool:
    has_length = isinstance(value, dict | list | tuple) or (isinstance(value, Sized) and getattr(value, "ndim", 0) > 0)
    return has_length and len(value) > MAX_INITIAL_LENGTH


def is_storable(value: Any) -> bool:
    if isinstance(value, dict | list | tuple | deque):
        return all(is_storable(key) and is_storable(item) for key, item in items_of(value))
    if isinstance(value, Tensor):
        return value.layout == torch.strided and not isinstance(value, nn.Parameter)
    if is_array(value):
        return not value.dtype.hasobject
    # NumPy's scalars have a `dtype`.
    return type(value) in JSON_TYPES or (isinstance(value, Number) and hasattr(value, "dtype"))

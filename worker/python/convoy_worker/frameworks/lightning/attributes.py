"""Saves the plain attributes of a LightningModule as part of the training state of its rank.

With manual optimization, these attributes hold what a hand-written loop would keep in variables:
counters, per-epoch flags, the outputs of steps, or an image pool. The module's own `state_dict`
omits them, so they would be lost when a rank (one copy of the module) moves to another worker, is
rolled back, or resumes from a checkpoint.
"""

import copy
from numbers import Number
from typing import Any

import torch
from torch import Tensor, nn

from convoy_worker.frameworks.lightning.hooks import lightning_package
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.ranks.originals import CONTAINER_TYPES, is_array
from convoy_worker.ranks.state_parts import (
    StateParts,
    has_own_state,
    is_script_object,
    items_of,
)
from convoy_worker.ranks.state_values import StateValues
from convoy_worker.state.encoding import JSON_TYPES
from convoy_worker.state.optimizer_wrappers import is_optimizer

# An attribute that is longer than this at the start is assumed to be data, such as a list of files,
# and is not saved. The reproducibility checks still notice if it changes.
MAX_INITIAL_LENGTH = 4096


class ModuleAttributes:
    """An entry of a rank's state, whose `state_dict` Convoy calls after every step.

    It saves the *storable* attributes, which consist of numbers, strings, tensors and arrays, and
    only those that differ from their values at the end of `setup()`. It merely lists `objects`,
    which `ManualOptimization.setup` adds to the rank's state. All other attributes are ignored.
    """

    def __init__(self, module: Any, global_ids: set[int]) -> None:
        """`global_ids` identifies the objects that the script's globals refer to. A worker's ranks
        share those, so they must not be restored in place.
        """
        # This is the module's own `__dict__`, so changing it changes the module.
        self.attributes: dict[str, Any] = vars(module)
        # Leave out Lightning's own attributes, the hyperparameters, and long data.
        self.excluded = {
            *vars(lightning_package(module).LightningModule()),
            "_hparams",
            "_hparams_initial",
        }
        self.excluded.update(name for name, value in self.attributes.items() if is_long(value))
        own = self.own_attributes()
        # `initial` holds the storable attributes of `setup()`: the objects themselves, which a step
        # may change in place. `initial_arrays` has copies of the tensors and arrays among them.
        self.initial = {name: value for name, value in own.items() if is_storable(value)}
        self.initial_arrays = {
            name: copy_of(value)
            for name, value in self.initial.items()
            if isinstance(value, Tensor) or is_array(value)
        }
        # Computes the differences from `initial`, and restores values into the original objects.
        self.values = StateValues(StateParts(self.initial), global_ids)
        # Objects that the rank's state can save directly, such as those with their own
        # `state_dict()`.
        self.objects = {
            name: value
            for name, value in own.items()
            if (has_own_state(value) or is_script_object(value)) and not is_optimizer(value)
        }

    def own_attributes(self) -> dict[str, Any]:
        return {
            name: self.attributes[name]
            for name in sorted(self.attributes)
            if name not in self.excluded
        }

    def storable(self) -> dict[str, Any]:
        """The attributes that `state_dict` covers, with their current values."""
        storable = {}
        for name, value in self.own_attributes().items():
            if is_storable(value) and (name in self.initial or may_be_added(value)):
                storable[name] = value
        return storable

    def saved_names(self) -> set[str]:
        """The names of the storable attributes, and of the `objects` that no step has replaced."""
        names = set(self.storable())
        for name, value in self.objects.items():
            if self.attributes.get(name) is value:
                names.add(name)
        return names

    def state_dict(self) -> dict[str, Any]:
        """Returns the differences from `setup()`, in the format of `StateValues.describe`."""
        # A step may have changed an initial container in place.
        unstorable = [name for name, value in self.initial.items() if not is_storable(value)]
        if unstorable:
            raise ScriptError(
                f"a step puts an object into self.{unstorable[0]}, which can't be stored in a "
                "checkpoint",
                hint="use only tensors, numbers, strings, lists and dicts",
                code=Code.UNSAVED_STATE,
            )
        # An initial attribute that a step has set to something that can't be stored is described by
        # its initial object, so that only deleted attributes are reported as removed.
        remaining = {name: value for name, value in self.initial.items() if name in self.attributes}
        described = self.values.describe(StateParts(remaining | self.storable()))
        # The attributes that are to be saved, by name. The path "" is the top-level container.
        # Deleting from this dict changes `described`.
        changed = described["values"][""]
        # `describe` includes every tensor and array. Leave out the unchanged ones, so that a *fork*
        # (a new job that starts from this job's checkpoint) computes them from its own parameters.
        for name, initial in self.initial_arrays.items():
            if name not in remaining:
                continue
            current = changed[name]
            is_same_object = current is self.initial[name]
            if is_same_object and current.shape == initial.shape and (current == initial).all():
                del changed[name]
        return described

    def load_state_dict(self, described: dict[str, Any]) -> None:
        changed = described["values"][""]
        removed = described["removed"][""]
        # An array that `state_dict` left out gets its initial content back.
        arrays = {
            name: copy_of(initial)
            for name, initial in self.initial_arrays.items()
            if name not in removed
        }
        # `restore` writes the values into this dict, from which they are copied to the module.
        entries = dict(self.initial)
        self.values.restore(StateParts(entries), described | {"values": {"": arrays | changed}})
        # Remove the storable attributes, including any that a step has added, and set the restored
        # ones. An attribute that remains now holds something that can't be stored, so it is
        # overwritten only if a value was saved for it, and not merely with its initial value.
        for name in [*self.storable(), *removed]:
            self.attributes.pop(name, None)
        for name, value in entries.items():
            if name in changed or name not in self.attributes:
                self.attributes[name] = value


def copy_of(array: Any) -> Any:
    return array.detach().clone() if isinstance(array, Tensor) else copy.copy(array)


def is_long(value: Any) -> bool:
    """Whether `value` exceeds MAX_INITIAL_LENGTH. For an instance of one of the script's classes,
    its attributes are measured instead.
    """
    parts = vars(value).values() if is_script_object(value) else [value]
    sized = [
        part
        for part in parts
        if isinstance(part, CONTAINER_TYPES)
        or is_array(part)
        or (isinstance(part, Tensor) and part.ndim)
    ]
    return any(len(part) > MAX_INITIAL_LENGTH for part in sized)


def may_be_added(value: Any) -> bool:
    """Whether to save an attribute with this value if it was created during a step."""
    if isinstance(value, Tensor):
        # A tensor with an autograd graph, such as a batch of generated images, is not needed after
        # its step.
        return value.grad_fn is None
    # Skip subclasses of containers, such as `defaultdict`, which would be restored as their base
    # class.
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

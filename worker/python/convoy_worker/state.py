"""Saves and loads the training state of a script without `python.ranks`, as named tensors. The
model's `state_dict` is stored as `model.*`, and everything else as `state.*`. Checkpoints and
transfers to new workers both use this format.
"""

import json
from typing import Any

import torch
from torch import Tensor, nn

from .encoding import JSON_NAME, Decoder, Encoder
from .errors import ScriptError, StateMismatch, list_names
from .flags import Flags
from .optimization import Optimization
from .tensors import DTYPE_NAMES, Tensors, digest, to_text

# Increment when the content of `State.describe` changes; stored checkpoints must stay readable.
VERSION = 1
# The format version for a script with ranks; see `snapshot`.
RANKS_VERSION = 2
MODEL_PREFIX = "model."


class State:
    def __init__(self, model: nn.Module, optimization: Optimization, device: torch.device, steps_per_epoch: int, settings: object) -> None:
        self.model, self.optimization, self.device, self.steps_per_epoch = model, optimization, device, steps_per_epoch
        self.flags = Flags(model)
        self.steps = self.epochs = 0
        # `recipe` is a digest that shows whether a fork (a job started from another's checkpoint)
        # has a different schedule than its parent, in which case its schedule is replayed. A lambda
        # scheduler may depend on any of `settings`. A scheduler that follows a metric can't be
        # replayed, so `settings` are then left out, and it restarts only if its own configuration
        # has changed.
        follows_metric = bool(optimization.monitors())
        recipe = Encoder([optimization.state_dict(), None if follows_metric else settings])
        self.recipe = digest([recipe.tensors[JSON_NAME]])

    def describe(self, engine: str) -> tuple[Tensors, dict[str, Any]]:
        """Returns the model's tensors, and a dict of everything else. `engine` is the part of the
        state that Rust holds.
        """
        entries = self.model.state_dict()
        weights = {MODEL_PREFIX + name: value for name, value in entries.items() if isinstance(value, Tensor)}
        check_dtypes(weights)
        return weights, {
            "version": VERSION,
            "engine": engine,
            "steps": self.steps,
            "epochs": self.epochs,
            "changed_flags": self.flags.changes(),
            "recipe": self.recipe,
            "order": [type(self.optimization.optimizer).__name__, *self.optimization.order],
            "extra": {name: value for name, value in entries.items() if not isinstance(value, Tensor)},
            "buffers": {name: buffer for name, buffer in self.model.named_buffers() if name not in entries},
            **self.optimization.state_dict(),
        }

    def tensors(self, engine: str) -> Tensors:
        weights, rest = self.describe(engine)
        return {**weights, **Encoder(rest).tensors}

    @torch.no_grad()
    def load(self, tensors: Tensors, is_fork: bool) -> str:
        """Loads the state, and returns Rust's part of it. If this raises `StateMismatch`, nothing
        has changed.
        """
        check_version(tensors, VERSION)
        weights, own = self.describe("")
        decoder = Decoder(tensors, self.device, Encoder(own).objects)
        stored = decoder.value
        check_shapes({**weights, **own["buffers"]}, {name: tensor for name, tensor in tensors.items() if name.startswith(MODEL_PREFIX)} | stored["buffers"])
        check_order(own["order"], stored["order"])
        load_entries(self.model, "", tensors, stored["extra"])
        for name, buffer in own["buffers"].items():
            buffer.copy_(stored["buffers"][name])
        self.steps, self.epochs = stored["steps"], stored["epochs"]
        self.flags.load_changes(stored["changed_flags"])
        if is_fork and stored["recipe"] != self.recipe:
            self.optimization.load_with_own_schedule(stored, self.steps, self.epochs, self.steps_per_epoch)
        else:
            self.optimization.load_state_dict(stored)
            decoder.load_object_states()
        return stored["engine"]


def load_entries(model: nn.Module, prefix: str, tensors: Tensors, extra: dict[str, Any]) -> None:
    """Loads the model's `state_dict`, whose names have `prefix` in `tensors` and in `extra`."""
    # Start from the model's own state_dict, because it also carries the modules' version metadata.
    entries = model.state_dict()
    for name, value in entries.items():
        entries[name] = tensors[MODEL_PREFIX + prefix + name] if isinstance(value, Tensor) else extra[prefix + name]
        if isinstance(value, Tensor) and name.endswith("_extra_state"):
            entries[name] = entries[name].to(value.device, copy=True)
    model.load_state_dict(entries)


def check_version(tensors: Tensors, version: int) -> None:
    if JSON_NAME not in tensors:
        raise StateMismatch("can't restore this checkpoint: it was not saved by a Python script")
    # `Encoder` stores a dict as ["dict", [[key, value], ...]].
    _, entries = json.loads(to_text(tensors[JSON_NAME]))
    stored = dict(entries)["version"]
    if stored > RANKS_VERSION:
        raise StateMismatch(f"the saved state has format version {stored}, but this worker reads up to {RANKS_VERSION}: upgrade Convoy")
    if stored != version:
        raise StateMismatch("the checkpoint was saved with a different python.form or python.ranks setting: use the original settings")


def check_dtypes(weights: Tensors) -> None:
    for name, tensor in weights.items():
        if tensor.dtype not in DTYPE_NAMES:
            raise ScriptError(f"{name} is {tensor.dtype}, which checkpoints can't hold: use one of {', '.join(map(str, DTYPE_NAMES))}")


def check_shapes(own: Tensors, stored: Tensors, function: str = "model()") -> None:
    if names := sorted(own.keys() ^ stored.keys()):
        raise StateMismatch(
            f"state_dict keys differ between the saved state and the script's model ({list_names(names)}): create all parameters and buffers in {function}"
        )
    for name, tensor in own.items():
        if tensor.shape != stored[name].shape and not name.endswith("_extra_state"):
            raise StateMismatch(f"{name} has the shape {list(stored[name].shape)} in the saved state, but {list(tensor.shape)} in the script's model")


def check_order(own: list[str], stored: list[str]) -> None:
    if names := sorted(set(own) ^ set(stored)):
        raise StateMismatch(f"the saved optimizer and the script's optimizer differ in {list_names(names)}: use the same optimizer class and parameters")
    if own != stored:
        raise StateMismatch("the order of the optimizer's parameters differs between processes: collect them in a list, not in a set")

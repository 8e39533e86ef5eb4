"""Saves and loads the training state of a script without `python.ranks`, as named tensors.
Checkpoints and transfers to new workers both use these.
"""

from typing import Any

import torch
from torch import Tensor, nn

from convoy_worker.script.batch_changes import BatchChange
from convoy_worker.state.encoding import JSON_NAME, Decoder, Encoder
from convoy_worker.state.flags import Flags
from convoy_worker.state.format import (
    MODEL_PREFIX,
    VERSION,
    check_dtypes,
    check_order,
    check_shapes,
    check_version,
    load_entries,
)
from convoy_worker.state.optimization import Optimization
from convoy_worker.tensors.packing import Tensors, digest


class State:
    def __init__(
        self,
        model: nn.Module,
        optimization: Optimization,
        device: torch.device,
        steps_per_epoch: int,
        settings: object,
    ) -> None:
        self.model = model
        self.optimization = optimization
        self.device = device
        self.steps_per_epoch = steps_per_epoch
        # Each module's `training` and each parameter's `requires_grad`.
        self.flags = Flags(model)
        # The completed steps and epochs, which `LossRunner` advances.
        self.steps = self.epochs = 0
        # `recipe` is a digest of the initial optimizer and schedulers. A *fork* is a job started
        # from another's checkpoint. If its recipe differs from the stored one, `load` keeps the
        # fork's own hyperparameters, and *replays* its schedulers: steps them up to the checkpoint.
        #
        # The digest includes `settings` (the script's parameters and arguments, and the number of
        # steps), because a lambda scheduler may depend on them. But a scheduler that follows a
        # metric can't be replayed, and would restart. With one of those, `settings` are left out,
        # so that only a change to the optimizer or the schedulers restarts it.
        follows_metric = bool(optimization.monitors())
        recipe = Encoder([optimization.state_dict(), None if follows_metric else settings])
        self.recipe = digest([recipe.tensors[JSON_NAME]])

    def describe(self, engine: str) -> tuple[Tensors, dict[str, Any]]:
        """Returns the model's tensors, and a dict of everything else. `engine` is the part of the
        state that Rust holds.
        """
        entries = self.model.state_dict()
        weights = {
            MODEL_PREFIX + name: value
            for name, value in entries.items()
            if isinstance(value, Tensor)
        }
        check_dtypes(weights)
        return weights, {
            "version": VERSION,
            "engine": engine,
            "steps": self.steps,
            "epochs": self.epochs,
            "changed_flags": self.flags.changes(),
            "recipe": self.recipe,
            "order": [type(self.optimization.optimizer).__name__, *self.optimization.order],
            # What modules return from `get_extra_state()`, unless that is a tensor.
            "extra": {
                name: value for name, value in entries.items() if not isinstance(value, Tensor)
            },
            # The non-persistent buffers, which `state_dict` leaves out.
            "buffers": {
                name: buffer for name, buffer in self.model.named_buffers() if name not in entries
            },
            **self.optimization.state_dict(),
        }

    def tensors(self, engine: str) -> Tensors:
        weights, rest = self.describe(engine)
        return {**weights, **Encoder(rest).tensors}

    @torch.no_grad()
    def load(self, tensors: Tensors, is_fork: bool, change: BatchChange | None = None) -> str:
        """Loads the state, and returns Rust's part of it. If this raises `StateMismatch`, nothing
        has changed. `change` is that of a fork with other batches than its parent.
        """
        check_version(tensors, VERSION)
        weights, own = self.describe("")
        decoder = Decoder(tensors, self.device, Encoder(own).objects)
        stored = decoder.value
        stored_weights = {
            name: tensor for name, tensor in tensors.items() if name.startswith(MODEL_PREFIX)
        }
        check_shapes({**weights, **own["buffers"]}, stored_weights | stored["buffers"])
        check_order(own["order"], stored["order"])
        load_entries(self.model, "", tensors, stored["extra"])
        for name, buffer in own["buffers"].items():
            buffer.copy_(stored["buffers"][name])
        self.steps, self.epochs = stored["steps"], stored["epochs"]
        self.flags.load_changes(stored["changed_flags"])
        has_own_schedule = is_fork and stored["recipe"] != self.recipe
        if change and self.steps != change.new_step:
            self.steps = change.new_step
            has_own_schedule = has_own_schedule or not self.optimization.monitors()
        if has_own_schedule:
            self.optimization.load_with_own_schedule(
                stored, self.steps, self.epochs, self.steps_per_epoch
            )
        else:
            self.optimization.load_state_dict(stored)
            decoder.load_object_states()
        return stored["engine"]

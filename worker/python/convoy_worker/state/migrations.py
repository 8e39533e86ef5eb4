"""Reads the state of a Trainer script's job from a release that imitated the Trainer. Such a job
had the "loss" form, so its state is that of `loss.state`, with nothing of the Trainer's own.
"""

import json
from typing import Any

import torch
from torch import Tensor, nn

from convoy_worker.state.encoding import JSON_NAME, Decoder, Encoder
from convoy_worker.state.flags import Flags
from convoy_worker.state.format import (
    MODEL_PREFIX,
    check_order,
    check_shapes,
    load_entries,
    stored_entries,
)
from convoy_worker.state.optimization import load_optimizer, parameters_of
from convoy_worker.tensors.packing import Tensors, digest, is_expanded

# Rust packs the loss scale as its exponent, followed by these bits for the steps since it changed.
SCALE_STEP_BITS = 32


class LossFormState:
    def __init__(self, tensors: Tensors, device: torch.device) -> None:
        self.tensors = tensors
        self.device = device
        entries = stored_entries(tensors)
        # The completed steps. Per-step schedulers have advanced once for each.
        self.steps: int = entries["steps"]
        # The evaluated epochs. Per-epoch schedulers have advanced once for each. A checkpoint at
        # the end of an epoch usually precedes its evaluation.
        self.epochs: int = entries["epochs"]
        # Rust's part of the state, as JSON.
        self.engine: str = entries["engine"]
        self.recipe: str = entries["recipe"]
        # This form had no manual optimization.
        self.manual_updates = 0

    def has_recipe(self, optimizer: Any, schedulers: list[Any], settings: object) -> bool:
        """Whether the job began with this new optimizer, these schedulers and these settings."""
        state = describe_optimization(optimizer, schedulers)
        return self.recipe == digest([Encoder([state, settings]).tensors[JSON_NAME]])

    @torch.no_grad()
    def load_into(
        self, model: nn.Module, optimizer: Any, schedulers: list[Any], flags: Flags | None = None
    ) -> None:
        """Pass the `flags` of the new model if another state may have been loaded since."""
        entries = model.state_dict()
        extra = {name: value for name, value in entries.items() if not isinstance(value, Tensor)}
        own = {"extra": extra} | describe_optimization(optimizer, schedulers)
        decoder = Decoder(self.tensors, self.device, Encoder(own).objects)
        stored = decoder.value
        weights = {MODEL_PREFIX + name: entries[name] for name in entries if name not in extra}
        stored_names = [name for name in self.tensors if name.startswith(MODEL_PREFIX)]
        check_shapes(weights, {name: self.tensors[name] for name in stored_names})
        names = {id(parameter): name for name, parameter in model.named_parameters()}
        # The stored order begins with the optimizer's class, which a Trainer may have wrapped.
        check_order([names[id(weight)] for weight in parameters_of(optimizer)], stored["order"][1:])
        load_entries(model, "", self.tensors, stored["extra"])
        load_buffers(dict(model.named_buffers()), stored["buffers"])
        (flags or Flags(model)).load_changes(stored["changed_flags"])
        load_optimizer(optimizer, stored["optimizer"])
        for scheduler, state in zip(schedulers, stored["schedulers"], strict=True):
            scheduler.load_state_dict(state)
        decoder.load_object_states()

    def load_loss_scale(self, scaler: Any) -> None:
        """`scaler` is the Trainer's GradScaler, or None."""
        if scaler is None or not scaler.is_enabled():
            return
        packed = json.loads(self.engine)["loss_scale"]
        if packed is None:
            return
        exponent, steps = divmod(packed, 1 << SCALE_STEP_BITS)
        state = scaler.state_dict() | {"scale": 2.0**exponent, "_growth_tracker": steps}
        scaler.load_state_dict(state)


def load_buffers(buffers: Tensors, stored: Tensors) -> None:
    """The result of `expand` can't be written to, so it counts as a constant."""
    for name, buffer in buffers.items():
        if name in stored and not is_expanded(buffer):
            buffer.copy_(stored[name])


def describe_optimization(optimizer: Any, schedulers: list[Any]) -> dict[str, Any]:
    states = [dict(sorted(scheduler.state_dict().items())) for scheduler in schedulers]
    return {"optimizer": optimizer.state_dict(), "schedulers": states}

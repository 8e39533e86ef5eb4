"""Builds, validates, steps and saves the optimizer and learning-rate schedulers that a script's
`optimizer()` returns.

A *fork* is a new job that starts from another job's checkpoint, possibly with different settings.
"""

import contextlib
import inspect
import warnings
from typing import Any

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from convoy_worker.process.errors import Code, ScriptError, return_cures
from convoy_worker.script.script import Script
from convoy_worker.script.terms import OWN_UPDATE_CURE
from convoy_worker.state.optimizer_wrappers import (
    put_back_groups,
    with_groups_of,
    with_inner_optimizers,
)
from convoy_worker.state.schedules import parse_schedule
from convoy_worker.tensors.packing import storage_address


class Optimization:
    """The optimizer and its schedulers, for a script whose weights Convoy updates. `steps` is the
    length of the job.
    """

    def __init__(
        self, script: Script, model: nn.Module, steps: int, clip_norm: float | None
    ) -> None:
        result = script.call("optimizer", model, steps)
        is_pair = isinstance(result, tuple | list) and len(result) == 2
        self.optimizer, schedulers = result if is_pair else (result, None)
        if not hasattr(self.optimizer, "param_groups"):
            raise ScriptError(
                "optimizer() must return an optimizer, or an optimizer and a scheduler, not "
                f"{type(self.optimizer).__name__}",
                hint=return_cures(result),
            )
        closure = inspect.signature(self.optimizer.step).parameters.get("closure")
        if closure and closure.default is closure.empty:
            raise ScriptError(
                f"{type(self.optimizer).__name__} needs a closure, but Convoy computes the loss "
                "once per step",
                hint=OWN_UPDATE_CURE,
                code=Code.UNSUPPORTED_FEATURE,
            )
        entries = schedulers if isinstance(schedulers, tuple | list) else [schedulers]
        if any(hasattr(entry, "param_groups") for entry in entries):
            raise ScriptError(
                "optimizer() returns two optimizers, but only one is supported",
                hint=f"use parameter groups, or {OWN_UPDATE_CURE}",
                code=Code.UNSUPPORTED_FEATURE,
            )
        self.schedules = [
            parse_schedule(entry, steps, script) for entry in entries if entry is not None
        ]
        self.clip_norm = clip_norm
        names = {id(parameter): name for name, parameter in model.named_parameters()}
        if self.parameters() and names.keys().isdisjoint(map(id, self.parameters())):
            raise ScriptError(
                "none of the optimizer's parameters belongs to the model that is trained",
                hint=[
                    "build the optimizer from the parameters() of its `model` argument",
                    "to train a separate tensor, make it an nn.Parameter of the model",
                ],
                code=Code.UNSAVED_STATE,
            )
        if any(id(parameter) not in names for parameter in self.parameters()):
            raise ScriptError(
                "the optimizer has a parameter that the model lacks",
                hint="make the parameter an attribute of the model, so that it is saved in "
                "checkpoints and copied to new workers",
                code=Code.UNSAVED_STATE,
            )
        # Optimizer state is indexed by parameter position, so the order must be stable.
        self.order = [names[id(parameter)] for parameter in self.parameters()]
        optimized = set(self.order)
        # The optimizer's parameters whose gradients are summed, including currently frozen ones.
        self.trained: dict[str, Tensor] = {
            name: parameter
            for name, parameter in model.named_parameters()
            if name in optimized and parameter.numel() and parameter.is_floating_point()
        }
        # Skipped steps and forks trigger this warning, which is harmless there.
        warnings.filterwarnings("ignore", "Detected call of `lr_scheduler.step")

    def parameters(self) -> list[torch.Tensor]:
        return parameters_of(self.optimizer)

    def monitors(self) -> list[str]:
        """The metrics that schedulers follow."""
        return [schedule.monitor for schedule in self.schedules if schedule.monitor]

    def learning_rate(self) -> float:
        return float(self.optimizer.param_groups[0].get("lr") or 0)

    def update(self) -> None:
        self.prepare_gradients()
        self.optimizer.step()
        # torch's own optimizers never keep a gradient, so they are spared the search.
        if not type(self.optimizer).__module__.startswith("torch."):
            for optimizer in with_inner_optimizers(self.optimizer):
                self.copy_gradients_in_state(optimizer)

    def copy_gradients_in_state(self, optimizer: Any) -> None:
        """An optimizer may keep a gradient for its next update, because a backward pass normally
        creates a new tensor. Convoy reuses the memory instead, so give the optimizer a copy.
        """
        gradients = [weight.grad for weight in self.trained.values() if weight.grad is not None]
        addresses = set(map(storage_address, gradients)) - {None}
        for state in getattr(optimizer, "state", {}).values():
            if not isinstance(state, dict):
                continue
            for key, value in state.items():
                if isinstance(value, Tensor) and storage_address(value) in addresses:
                    state[key] = value.clone()

    def prepare_gradients(self) -> None:
        if len(self.parameters()) != len(self.order):
            raise ScriptError(
                "parameters were added to the optimizer during training",
                hint="add them all at the start, and toggle their requires_grad instead",
                code=Code.UNSUPPORTED_FEATURE,
            )
        if self.clip_norm is not None:
            nn.utils.clip_grad_norm_(self.trained.values(), self.clip_norm)
        # Gradients are summed as dense tensors, but SparseAdam accepts only sparse ones.
        if isinstance(self.optimizer, torch.optim.SparseAdam):
            for parameter in self.trained.values():
                parameter.grad = None if parameter.grad is None else parameter.grad.to_sparse(1)

    def advance(self, interval: str, completed: int, metrics: dict[str, float]) -> None:
        """Steps the schedulers that are due after `completed` steps or epochs (the `interval`)."""
        for schedule in self.schedules:
            schedule.advance(interval, completed, metrics)

    def state_dict(self) -> dict[str, Any]:
        schedulers = [
            dict(sorted(schedule.scheduler.state_dict().items())) for schedule in self.schedules
        ]
        return {"optimizer": self.optimizer.state_dict(), "schedulers": schedulers}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        load_optimizer(self.optimizer, state["optimizer"])
        for schedule, scheduler_state in zip(self.schedules, state["schedulers"], strict=True):
            schedule.scheduler.load_state_dict(scheduler_state)

    def load_with_own_schedule(
        self, state: dict[str, Any], steps: int, epochs: int, steps_per_epoch: int
    ) -> None:
        """For a fork: takes the optimizer's moments from `state`, but keeps this job's own
        hyperparameters, and replays its schedule through the completed `steps` and `epochs`.
        """
        load_optimizer(self.optimizer, with_own_settings(self.optimizer, state["optimizer"]))
        # A scheduler that follows a metric starts anew, since the past metrics are not stored.
        schedules = [schedule for schedule in self.schedules if not schedule.monitor]
        for step in range(1, steps + 1):
            epoch, steps_into_epoch = divmod(step, steps_per_epoch)
            for schedule in schedules:
                schedule.advance("step", step, {})
            # If this step ends one of the completed epochs, advance the per-epoch schedulers too.
            if steps_into_epoch == 0 and epoch <= epochs:
                for schedule in schedules:
                    schedule.advance("epoch", epoch, {})


def load_optimizer(optimizer: Any, state: dict[str, Any]) -> None:
    members = with_inner_optimizers(optimizer)
    original_groups = [member.param_groups for member in members]
    # The state that each member receives, since a wrapper may store it in any layout.
    received: list[tuple[Optimizer, dict[str, Any]]] = []

    def record(member: Optimizer, member_state: dict[str, Any]) -> None:
        received.append((member, member_state))

    with contextlib.ExitStack() as hooks:
        for member in members:
            if getattr(type(member), "load_state_dict", None) is Optimizer.load_state_dict:
                hooks.enter_context(member.register_load_state_dict_pre_hook(record))
        optimizer.load_state_dict(state)
    # PyTorch's `load_state_dict` casts each tensor to its parameter's dtype and device, which can
    # change its value, so put the stored tensors back.
    for member, member_state in received:
        for index, parameter in enumerate(parameters_of(member)):
            if index in member_state["state"]:
                member.state[parameter] = member_state["state"][index]
    for member, groups in zip(members, original_groups, strict=True):
        put_back_groups(member, groups)


def with_own_settings(optimizer: Any, stored: Any) -> Any:
    """For a fork: the parent's `stored` state, with the hyperparameters of the new `optimizer`."""
    return with_groups_of(optimizer.state_dict(), stored)


def parameters_of(optimizer: Any) -> list[torch.Tensor]:
    return [parameter for group in optimizer.param_groups for parameter in group["params"]]

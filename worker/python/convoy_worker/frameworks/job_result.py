"""What a finished job gives to the rest of its script: its kept checkpoints and its history.

A `step` here is a number of completed steps, and an `epoch` is one of Convoy's epochs.
"""

import math
import os
import sys
from pathlib import Path
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from convoy_worker.frameworks.callback_state import load_rank_zero
from convoy_worker.frameworks.training_files import TrainingFiles
from convoy_worker.state.encoding import JSON_NAME
from convoy_worker.state.flags import Flags
from convoy_worker.state.format import MODEL_PREFIX, is_loss_form
from convoy_worker.state.migrations import LossFormState
from convoy_worker.state.schedules import Schedule
from convoy_worker.tensors.files import read_tensors, write_tensors
from convoy_worker.tensors.packing import Tensors, host_bytes
from convoy_worker.training.logged_values import PREFIX as TRAINING_PREFIX


class Checkpoint(NamedTuple):
    step: int
    file: Path
    is_best: bool

    def has_loss_form(self) -> bool:
        """Whether it is from a release that imitated the Trainer. A job may have both kinds."""
        return is_loss_form(read_tensors(self.file, JSON_NAME))


class TrainedSteps(NamedTuple):
    """Stands for the `steps` that end with `step`, since a long history is thinned out."""

    step: int
    steps: int
    loss: float
    learning_rate: float
    values: dict[str, float]


class JobResult:
    def __init__(self, spec: dict[str, Any], result: dict[str, Any], device: torch.device) -> None:
        """`result` comes from `convoy finish`."""
        self.device = device
        self.python: dict[str, Any] = spec["python"]
        self.job: str = result["job"]
        self.stopped_early: bool = result["stopped_early"]
        # Whether Convoy has applied early stopping, and not the Trainer.
        self.has_patience = "patience" in spec["training"]
        self.training_seconds: float = result["training_seconds"]
        # In the order of their steps. The last is the final one.
        self.checkpoints = [
            Checkpoint(entry["step"], Path(entry["file"]), entry["is_best"])
            for entry in result["checkpoints"]
        ]
        self.steps = self.checkpoints[-1].step
        # False if the job has ended under a release that imitated the Trainer.
        self.has_real_loop = not self.checkpoints[-1].has_loss_form()
        # The length of a streamed loader is unknown, so only the job knows its epochs.
        self.is_streamed: bool = spec["python"].get("decode", False)
        self.steps_per_epoch: int = result["steps_per_epoch"]
        # None if the job's epochs are not the Trainer's passes over the data.
        self.steps_per_pass: int | None = None
        if "steps" not in spec["training"]:
            self.steps_per_pass = self.steps_per_epoch
        self.evaluations: dict[int, dict[str, float]] = {}
        for entry in result["evaluations"]:
            # `all_metrics` comes from a file, which may have been lost with its node.
            metrics = numbers_of(entry["all_metrics"] or entry["metrics"])
            if metrics:
                self.evaluations[entry["step"]] = metrics
        self.training = read_training_rows(result["rows"])
        self.returned_weights = Path(result["returned_weights"])
        # Stored flags are changes to those of the model before anything is loaded.
        self.flags: Flags | None = None
        # Whether the Trainer has got the final checkpoint.
        self.is_loaded = False
        self.training_files = TrainingFiles(
            Path(result["backup_folder"]), Path(result["deleted_folder"])
        )

    def restore_files(self) -> None:
        """Call this once the start hooks have run."""
        for warning in self.training_files.restore(self.job):
            warn(warning)

    def load_state(self, checkpoint: Checkpoint, state: dict[str, Any]) -> None:
        """`state` is the dict that the adapter's `setup()` would return."""
        load_rank_zero(state, read_tensors(checkpoint.file))
        # Activating a rank sets this, from which a script would conclude that it has a launcher.
        os.environ.pop("RANK", None)

    def load_parts(
        self, checkpoint: Checkpoint, model: nn.Module, optimizer: Any, schedules: list[Schedule]
    ) -> None:
        """For a checkpoint that `has_loss_form`."""
        self.flags = self.flags or Flags(model)
        stored = LossFormState(read_tensors(checkpoint.file), self.device)
        schedulers = [schedule.scheduler for schedule in schedules]
        stored.load_into(model, optimizer, schedulers, self.flags)
        self.end_epoch(checkpoint.step, stored.epochs, schedules)

    def end_epoch(self, step: int, ended_epochs: int, schedules: list[Schedule]) -> None:
        """A checkpoint may precede its epoch's evaluation, and thus the schedulers' next step."""
        epochs = math.ceil(step / self.steps_per_epoch)
        ends_epoch = step % self.steps_per_epoch == 0 or step == self.steps
        if not ends_epoch or ended_epochs >= epochs:
            return
        metrics = self.evaluations.get(step, {})
        for schedule in schedules:
            if schedule.monitor is None or schedule.monitor in metrics:
                schedule.advance("epoch", epochs, metrics)

    def save_returned_weights(self, model: nn.Module) -> None:
        """Saves the weights for `convoy fetch` if they are not those of the checkpoint that it
        would take. The hooks that end training may have changed them, as for an average.
        """
        fetched = self.checkpoints[-1]
        if self.python.get("load_best"):
            fetched = next((entry for entry in self.checkpoints if entry.is_best), fetched)
        stored = read_tensors(fetched.file, MODEL_PREFIX)
        weights = tensors_of(model)
        is_same = len(stored) == len(weights) and all(
            has_same_bytes(weight, stored.get(MODEL_PREFIX + name))
            for name, weight in weights.items()
        )
        if not is_same:
            # The file counts as soon as it exists, so it must be complete by then.
            partial = self.returned_weights.with_suffix(".partial")
            write_tensors(partial, weights)
            partial.rename(self.returned_weights)


def read_training_rows(rows: list[dict[str, Any]]) -> list[TrainedSteps]:
    """`rows` are those of `convoy metrics`."""
    entries = []
    previous_step = 0
    for row in rows:
        values = {
            name.removeprefix(TRAINING_PREFIX): value
            for name, value in numbers_of(row).items()
            if name.startswith(TRAINING_PREFIX)
        }
        if "loss" not in values:
            continue
        step = row["step"]
        loss = values.pop("loss")
        learning_rate = row.get("learning_rate") or 0.0
        entries.append(TrainedSteps(step, step - previous_step, loss, learning_rate, values))
        previous_step = step
    return entries


def tensors_of(model: nn.Module) -> Tensors:
    return {name: value for name, value in model.state_dict().items() if isinstance(value, Tensor)}


def has_same_bytes(weight: Tensor, stored: Tensor | None) -> bool:
    return stored is not None and torch.equal(host_bytes(weight), host_bytes(stored))


def numbers_of(values: dict[str, float | None]) -> dict[str, float]:
    """JSON has null in place of a number that is not finite."""
    return {name: math.nan if value is None else value for name, value in values.items()}


def warn(headline: str, *hints: str) -> None:
    """Prints a warning as the CLI would. The rest of the script has the user's terminal."""
    lines = [f"warning: {headline}", *(f"  hint: {hint}" for hint in hints)]
    print("\n".join(lines), file=sys.stderr)

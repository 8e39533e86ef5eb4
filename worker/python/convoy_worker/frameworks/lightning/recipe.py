"""Reads the *recipe* of a Lightning `Trainer`: its batch size, training length, precision and
similar settings. Each is declared as the job spec key that replaces it. Declaring a key does not
change the running job: it records the key for `convoy new`, and refuses a spec that differs; see
`Recipe`.

A *pass* is one of the Trainer's epochs, that is, one pass over the training data. Convoy's epochs
end at each evaluation, so with `training.steps` they may have another length.
"""

import math
from collections.abc import MutableSequence
from typing import Any

from convoy_worker.frameworks.lightning import callbacks
from convoy_worker.frameworks.recipe import Recipe, batch_count, batches_per_device
from convoy_worker.script.takeover import TrainerCall

# Maps the Trainer's `precision` to `training.precision`.
PRECISIONS = {"16": "f16", "16-mixed": "f16", "bf16": "bf16", "bf16-mixed": "bf16"}
# Lightning's default number of epochs if neither max_epochs nor max_steps is set.
DEFAULT_EPOCHS = 1000


class LightningRecipe:
    """For a script that has passed `check_loss_form`, so that its other settings are harmless."""

    def __init__(self, recipe: Recipe, call: TrainerCall, module: Any) -> None:
        self.recipe = recipe
        self.call = call
        self.module = module
        # Only those arguments of the Trainer that differ from their defaults.
        self.options = call.options

    def declare(self, loader: Any) -> int | None:
        """Declares the whole recipe. Returns the number of steps per pass, if known."""
        steps_per_pass = self.declare_batch(loader)
        self.declare_length(steps_per_pass and self.job_steps_per_pass(loader, steps_per_pass))
        self.declare_update()
        callbacks.declare_checkpoints(self.recipe, self.call.trainer)
        stoppers = callbacks.of_kind(self.call.trainer, "EarlyStopping")
        patience = max(stoppers[0].patience, 1) if stoppers else None
        self.recipe.declare_optional("training.patience", patience)
        return steps_per_pass

    def declare_batch(self, loader: Any) -> int | None:
        """Declares the batch settings. Returns the number of steps per pass, if known."""
        size = getattr(loader.batch_sampler, "batch_size", None)
        accumulation = self.call.trainer.accumulate_grad_batches
        devices = devices_per_node(self.call) * node_count(self.call)
        self.recipe.declare_batch(size, accumulation, devices, self.module)
        self.recipe.declare_drop_last(loader.drop_last, size)
        batches = batch_count(loader)
        return math.ceil(batches / (accumulation * devices)) if batches else None

    def job_steps_per_pass(self, loader: Any, own_steps: int) -> int:
        """A pass has fewer steps than the Trainer's own if more workers get its batch."""
        size = getattr(loader.batch_sampler, "batch_size", None)
        accumulation = self.call.trainer.accumulate_grad_batches
        devices = devices_per_node(self.call) * node_count(self.call)
        job_devices = self.recipe.job_devices(size, accumulation, devices)
        if job_devices == devices:
            return own_steps
        if "val_check_interval" in self.options:
            # The job then counts steps, and `steps_of_trainer_epoch` says where a pass ends.
            return max(round(own_steps * devices / job_devices), 1)
        return math.ceil(batches_per_device(loader, len(loader), job_devices) / accumulation)

    def declare_length(self, steps_per_pass: int | None) -> None:
        """Declares the training length, which is the lower of max_epochs and max_steps."""
        # Each limit is a number of steps. In `epochs`, -1 stands for no limit.
        limits = []
        if "max_steps" in self.options:
            limits.append(int(self.options["max_steps"]))
        epochs = self.options.get("max_epochs", -1)
        if epochs == -1 and not limits:
            if self.options.keys() & {"max_epochs", "max_steps"}:
                self.leave_length_open(steps_per_pass)
                return
            epochs = DEFAULT_EPOCHS
            self.recipe.script.notes.append(
                "the Trainer sets no max_epochs or max_steps, so Lightning's default of "
                f"{DEFAULT_EPOCHS} epochs applies"
            )
        # `steps_per_pass` is None if the sampler has no length. Epochs can't be converted to steps
        # then, so max_steps applies if it is set, and max_epochs otherwise.
        if steps_per_pass is None and not limits:
            self.recipe.declare("training.epochs", epochs)
            return
        if steps_per_pass and epochs != -1:
            limits.append(epochs * steps_per_pass)
        steps = min(limits)
        interval = self.evaluation_interval(steps_per_pass or steps)
        if steps_per_pass:
            self.recipe.declare_length(steps, steps_per_pass, interval)
        else:
            self.recipe.declare("training.steps", steps)
            self.recipe.declare("training.evaluate_every_steps", interval or steps)

    def leave_length_open(self, steps_per_pass: int | None) -> None:
        if steps_per_pass:
            interval = self.evaluation_interval(steps_per_pass)
            self.recipe.leave_length_open(steps_per_pass, interval)

    def evaluation_interval(self, steps_per_pass: int) -> int | None:
        """Converts `val_check_interval` to a number of steps, if the Trainer sets it."""
        interval = self.options.get("val_check_interval")
        if not isinstance(interval, int | float):
            return None
        # A float is a fraction of an epoch, and an int is a number of batches.
        if isinstance(interval, float):
            steps = int(interval * steps_per_pass)
        else:
            steps = interval // self.call.trainer.accumulate_grad_batches
        return max(steps, 1)

    def declare_update(self) -> None:
        """Declares the precision and the gradient clipping."""
        precision = PRECISIONS.get(str(self.options.get("precision")))
        self.recipe.declare_optional("training.precision", precision)
        max_norm = self.options.get("gradient_clip_val")
        self.recipe.declare_optional("python.clip_norm", float(max_norm) if max_norm else None)


def devices_per_node(call: TrainerCall) -> int:
    """The number of devices that the script passes to the Trainer, or 1 if it gives no number."""
    devices = call.options.get("devices", 1)
    if isinstance(devices, str) and "," in devices:
        devices = devices.strip(", ").split(",")
    # Hydra has a type of its own for lists.
    if isinstance(devices, MutableSequence | tuple):
        return len(devices)
    return int(devices) if str(devices).isdigit() else 1


def node_count(call: TrainerCall) -> int:
    return int(call.options.get("num_nodes", 1))

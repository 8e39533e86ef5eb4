"""Works out which steps the script's Trainer would take, and declares them as keys of the spec.

A *pass* is one of the Trainer's epochs. A *step* is Convoy's: usually the batches of one optimizer
update. If that number varies, or the batches come from a batch sampler, it is one batch, and
gradients accumulate across steps.
"""

import copy
import math
import sys
from typing import Any

from torch.utils import data

from convoy_worker.frameworks.batches import last_step_batches
from convoy_worker.frameworks.lightning import callbacks
from convoy_worker.frameworks.lightning.loaders import takes_each_sample_once
from convoy_worker.frameworks.lightning.template import Template
from convoy_worker.frameworks.recipe import (
    Recipe,
    batch_count,
    batches_per_device,
    sampler_of,
)
from convoy_worker.process.errors import ScriptError
from convoy_worker.process.needed_keys import need
from convoy_worker.script.original_loop import has_batch_norm

# Lightning's number of epochs if neither max_epochs nor max_steps is set.
DEFAULT_EPOCHS = 1000


class Schedule:
    def __init__(self, template: Template) -> None:
        self.script = template.script
        self.recipe = Recipe(self.script)
        self.template = template
        self.trainer = trainer = template.trainer
        self.loader = loader = template.training_loader
        self.devices = template.hardware.devices * template.hardware.nodes
        self.has_plain_batches = type(loader.batch_sampler) is data.BatchSampler
        own_accumulation: int = trainer.accumulate_grad_batches
        plain_size = loader.batch_sampler.batch_size if self.has_plain_batches else None
        # The batches of one update on each rank.
        self.accumulation = self.recipe.batches_per_shard(plain_size, own_accumulation)
        self.is_divided = self.accumulation < own_accumulation
        # The batches of one step on each of the Trainer's devices, and on each rank.
        self.batches_per_step = own_accumulation if self.has_plain_batches or self.is_divided else 1
        self.batches_per_shard = self.accumulation if self.has_plain_batches else 1
        # These count the batches of one device in a pass.
        self.loader_batches = self.count_loader_batches()
        self.batches = self.limited(self.loader_batches, trainer.limit_train_batches, "TRAINING")
        if not self.batches:
            raise ScriptError(
                "the Trainer has no training batches",
                hint="check the dataset's length, the batch size and limit_train_batches",
            )
        self.steps_per_pass = math.ceil(self.batches / self.batches_per_step)
        # Where a run from `ckpt_path` starts. `first_step` counts within that epoch.
        self.first_epoch, self.first_step = self.find_start()
        # StochasticWeightAveraging adds an epoch in which it renews BatchNorm's statistics.
        averages_weights = bool(callbacks.of_kind(trainer, "StochasticWeightAveraging"))
        self.added_epochs = int(averages_weights and has_batch_norm(template.module))
        self.steps = self.count_steps()

    def count_loader_batches(self) -> int:
        loader = self.loader
        if self.has_plain_batches and takes_each_sample_once(sampler_of(loader), loader.dataset):
            samples = math.ceil(len(loader.dataset) / self.devices)
            batches = samples / loader.batch_sampler.batch_size
            return math.floor(batches) if loader.batch_sampler.drop_last else math.ceil(batches)
        count = batch_count(loader)
        if count is None:
            # Convoy takes as many samples as the dataset has from a sampler without a length.
            count = len(loader.dataset) // len(next(iter(loader.batch_sampler)))
        return math.ceil(count / self.devices)

    def limited(self, batches: int, limit: float, stage: str) -> int:
        connector = sys.modules[type(self.trainer._data_connector).__module__]
        return int(connector._parse_num_batches(connector.RunningStage[stage], batches, limit))

    def draws_per_pass(self) -> int | None:
        """How much of its sampler the Trainer uses, if `training.drop_last` can't express that."""
        drops_last = self.has_plain_batches and self.loader.batch_sampler.drop_last
        has_short_step = self.batches % self.batches_per_step != 0
        if self.batches == self.loader_batches and not (drops_last and has_short_step):
            return None
        draws_per_batch = self.loader.batch_sampler.batch_size if self.has_plain_batches else 1
        return int(self.batches * self.devices * draws_per_batch)

    def last_step_weight(self) -> float:
        """The Trainer divides the losses of a pass's short last step by its whole accumulation.
        This factor does the same for ranks that accumulate fewer batches.
        """
        training = self.script.training
        if not (self.is_divided and self.has_plain_batches and training["plans_all_draws"]):
            return 1.0
        share = sum(self.script.last_shard_sizes) / training["global_batch"]
        own_weight = math.ceil(share * self.batches_per_step) / self.batches_per_step
        batches = last_step_batches(self.script, self.batches_per_shard)
        return float(own_weight * self.batches_per_shard / batches)

    def find_start(self) -> tuple[int, int]:
        checkpoint = self.trainer._checkpoint_connector._loaded_checkpoint
        if "loops" not in checkpoint:
            return 0, 0
        progress = checkpoint["loops"]["fit_loop"]
        epochs = progress["epoch_progress"]["current"]
        batches = progress["epoch_loop.batch_progress"]
        step = batches["current"]["processed"] // self.batches_per_step
        has_ended = batches["is_last_batch"] or step >= self.steps_per_pass
        if has_ended or epochs["processed"] == epochs["started"]:
            return epochs["started"], 0
        return epochs["started"] - 1, step

    @property
    def earlier_steps(self) -> int:
        return self.first_epoch * self.steps_per_pass + self.first_step

    def count_steps(self) -> int:
        """The job's length. The Trainer may stop it earlier."""
        trainer = self.trainer
        limits = []
        if trainer.max_epochs != -1:
            epochs = trainer.max_epochs + self.added_epochs
            limits.append(int(epochs * self.steps_per_pass) - self.earlier_steps)
        # With manual optimization, `max_steps` counts updates, of which a step may have any number.
        is_exact = self.template.module.automatic_optimization
        if trainer.max_steps != -1 and (is_exact or not limits):
            checkpoint = trainer._checkpoint_connector._loaded_checkpoint
            updates = int(trainer.max_steps) - checkpoint.get("global_step", 0)
            limits.append(updates * self.max_steps_per_update())
        if not limits:
            # Only a stand-in: `follow_spec` applies the length that the user has chosen.
            limits.append(DEFAULT_EPOCHS * self.steps_per_pass)
        if min(limits) <= 0:
            raise ScriptError(
                "the Trainer has nothing left to train",
                hint="raise max_epochs or max_steps, which include those of a ckpt_path",
            )
        return min(limits)

    def max_steps_per_update(self) -> int:
        factors = [self.trainer.accumulate_grad_batches // self.batches_per_step]
        for scheduler in callbacks.of_kind(self.trainer, "GradientAccumulationScheduler"):
            factors += scheduler.scheduling.values()
        return int(max(factors))

    def declare(self) -> None:
        recipe = self.recipe
        size = getattr(self.loader.batch_sampler, "batch_size", None)
        recipe.declare_batch(size, self.batches_per_step, self.devices, self.template.module)
        drops_last = getattr(self.loader.batch_sampler, "drop_last", False)
        recipe.declare_drop_last(drops_last and self.draws_per_pass() is None, size)
        if self.has_plain_batches and not self.script.has_decode:
            draws = self.draws_per_pass() or batch_count(sampler_of(self.loader))
            recipe.declare_last_batch(draws or len(self.loader.dataset), self.batches_per_shard)
        job = self.on_devices(recipe.job_devices(size, self.batches_per_step, self.devices))
        interval = job.validation_interval()
        if self.trainer.max_epochs == self.trainer.max_steps == -1:
            recipe.leave_length_open(job.steps_per_pass, interval)
        else:
            recipe.declare_length(job.steps, job.steps_per_pass, interval)
        job.declare_periodic_checkpoints(interval or job.steps_per_pass)
        callbacks.declare_best_checkpoints(recipe, self.trainer)

    def declare_periodic_checkpoints(self, epoch_steps: int) -> None:
        """The job saves at the end of each of its epochs, which have `epoch_steps`."""
        checkpoints = callbacks.periodic_checkpoints(self.trainer)
        intervals = [self.epochs_between_saves(each, epoch_steps) for each in checkpoints]
        if interval := math.gcd(*intervals):
            need("checkpoints.keep_every", interval)

    def epochs_between_saves(self, checkpoint: Any, epoch_steps: int) -> int:
        """0 if the job need not or can't keep the checkpoints of this ModelCheckpoint."""
        updates: int = checkpoint._every_n_train_steps
        if not updates:
            return int(checkpoint.every_n_epochs)
        if not self.template.module.automatic_optimization:
            # A step may have any number of updates.
            return 1
        steps = updates * self.max_steps_per_update()
        if steps > self.earlier_steps + self.steps:
            return 0
        if steps % epoch_steps == 0:
            return steps // epoch_steps
        self.script.refuse_unless_accepted(
            "save_steps",
            f"a ModelCheckpoint keeps a file for every {steps} steps, but the job keeps "
            f"checkpoints only at multiples of {epoch_steps}",
            "replace every_n_train_steps by every_n_epochs",
        )
        return 0

    def on_devices(self, devices: int) -> "Schedule":
        """The schedule with which this many devices take the same samples in each pass."""
        if devices == self.devices:
            return self
        other = copy.copy(self)
        other.batches = batches_per_device(self.loader, self.batches * self.devices, devices)
        other.steps_per_pass = math.ceil(other.batches / self.batches_per_step)
        other.first_step = self.first_step * self.devices // devices
        other.steps = other.count_steps()
        return other

    def validation_interval(self) -> int | None:
        """The steps between validations. The job can only validate at a constant interval."""
        if not self.template.validation_loaders:
            return None
        trainer = self.trainer
        interval = getattr(trainer, "val_check_interval", 1.0)
        batches = interval if isinstance(interval, int) else max(int(interval * self.batches), 1)
        if batches == self.batches:
            steps = self.steps_per_pass
            is_regular = True
        else:
            steps = max(batches // self.batches_per_step, 1)
            # The Trainer's count starts again with each epoch, unless this is None.
            period = self.batches_per_step if trainer.check_val_every_n_epoch is None else batches
            is_regular = batches % self.batches_per_step == 0 and self.batches % period == 0
        if not is_regular or self.earlier_steps % steps:
            self.report_moved_validations(steps)
        return steps

    def report_moved_validations(self, steps: int) -> None:
        change = (
            f"the job validates every {steps} steps from its start, which are not exactly the "
            "steps after which the Trainer would"
        )
        if not callbacks.of_kind(self.trainer, "EarlyStopping"):
            self.script.notes.append(change)
            return
        self.script.refuse_unless_accepted(
            "val_check_interval",
            f"{change}, so EarlyStopping may stop at another step",
            f"choose a val_check_interval that divides an epoch's {self.batches} batches, and "
            "start from no checkpoint in the middle of an interval",
        )

    def validation_samples(self) -> int:
        """A loader without a length counts as one sample."""
        total = 0
        for loader in self.template.validation_loaders:
            batches = batch_count(loader)
            if not batches:
                total += 1
                continue
            used = self.limited(batches, self.trainer.limit_val_batches, "VALIDATING")
            size = getattr(loader, "batch_size", None) or 1
            samples = batch_count(getattr(loader, "dataset", loader)) or batches
            total += samples if used == batches else min(used * size * self.devices, samples)
        return total

    def follow_spec(self, trainer: Any) -> None:
        """Gives a rank's Trainer the job's length, if the spec differs from the script."""
        script = self.script
        if (script.steps, script.steps_per_pass) == (self.steps, self.steps_per_pass):
            return
        steps = self.first_epoch * script.steps_per_pass + self.first_step + script.steps
        epoch_loop = trainer.fit_loop.epoch_loop
        is_one_to_one = self.template.module.automatic_optimization
        is_one_to_one = is_one_to_one and self.max_steps_per_update() == 1
        if not is_one_to_one and trainer.max_steps != -1:
            share = steps / (self.earlier_steps + self.steps)
            epoch_loop.max_steps = math.ceil(trainer.max_steps * share)
        elif is_one_to_one and (trainer.max_steps != -1 or steps % script.steps_per_pass):
            epoch_loop.max_steps = steps
        if trainer.max_epochs != -1:
            epochs = math.ceil(steps / script.steps_per_pass)
            trainer.fit_loop.max_epochs = epochs - self.added_epochs

"""Drives the loops of one rank's Trainer, one of Convoy's steps at a time.

Lightning's loops are made of methods such as `advance` and `on_advance_end`, which call the hooks.
`TrainerLoop` calls them in the order of the loops' own `run`, but returns after each step.

**Invariant:** the position in the epoch comes from Convoy's step, and not from the saved counters,
since Convoy skips non-finite steps, and its checks try steps out of order.
"""

import contextlib
import sys
from collections.abc import Mapping
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from convoy_worker.distributed.lockstep import Task
from convoy_worker.distributed.rank import Rank
from convoy_worker.frameworks.lightning import callbacks, hooks
from convoy_worker.frameworks.lightning.gradients import Gradients
from convoy_worker.frameworks.lightning.names import logged_loss
from convoy_worker.frameworks.lightning.rank_loaders import OneBatch
from convoy_worker.frameworks.lightning.schedule import Schedule
from convoy_worker.frameworks.lightning.state import LoopState
from convoy_worker.frameworks.lightning.strategy import mean_of_ranks, seeing_no_other_ranks
from convoy_worker.frameworks.lightning.validation import (
    Validation,
    averaging_final_results,
    merge_training_results,
)
from convoy_worker.frameworks.step_log import StepLog
from convoy_worker.patches import replacing
from convoy_worker.process.errors import Code, ScriptError, explaining_memory
from convoy_worker.ranks.evaluation import run_alone
from convoy_worker.script import hook_files
from convoy_worker.script.refusals import refuse_nothing
from convoy_worker.script.seeding import Seeder
from convoy_worker.script.terms import VALIDATION_MEMORY_CURE
from convoy_worker.training.progress import Progress


class TrainerLoop:
    def __init__(self, trainer: Any, schedule: Schedule, batches_per_pass: int) -> None:
        self.trainer = trainer
        self.schedule = schedule
        self.script = schedule.script
        self.batches_per_pass = batches_per_pass
        self.fit_loop = trainer.fit_loop
        self.epoch_loop = trainer.fit_loop.epoch_loop
        self.strategy = trainer.strategy
        ranking = callbacks.ranking_callback(trainer)
        self.validation = Validation(self.script, trainer, ranking.monitor if ranking else None)
        # Only `training_step` and the hooks just before it get random numbers that differ between
        # ranks. Other hooks may use them to change weights.
        self.seeder = Seeder(self.script.training["seed"])
        # The remaining attributes are for one step.
        self.step_number = 0
        self.losses: list[Tensor] = []
        self.wants_to_stop = False
        self.strategy.after_training_step = self.after_training_step
        self.strategy.before_validation_step = self.validation.before_batch

    def start(self) -> None:
        """Continues `fit()` from where the template has stopped, up to the first epoch."""
        trainer = self.trainer
        call = hooks.lightning_package(trainer.lightning_module).trainer.call
        self.strategy.prepare(trainer)
        if not all(optimizer.param_groups for optimizer in trainer.optimizers):
            raise ScriptError(
                "configure_optimizers() returns no optimizer, so nothing would be trained",
                hint="add a return statement",
            )
        call._call_callback_hooks(trainer, "on_fit_start")
        call._call_lightning_module_hook(trainer, "on_fit_start")
        trainer._checkpoint_connector.restore_training_state()
        trainer._checkpoint_connector.resume_end()
        trainer.lightning_module.zero_grad()
        self.schedule.template.call.restore_generators()
        self.validation.open_loaders()
        with explaining_memory(VALIDATION_MEMORY_CURE):
            run_alone(Task(Rank.current, self.seeder, self.check_sanity), refuse_nothing)
        self.fit_loop.setup_data()
        self.fit_loop.reset()
        with seeing_no_other_ranks():
            self.fit_loop.on_run_start()
        self.finish_resuming()
        self.divide_accumulation()
        self.strategy.gradients = Gradients(trainer)
        self.optimizers = list(trainer.optimizers)
        self.first_counts = [getattr(owner, name) for owner, name in self.step_counters()]
        # A signal could arrive at any time, and Convoy handles it itself.
        self.epoch_loop._broadcast_sigterm_tensor = lambda: None
        if Rank.world.size > 1:
            self.epoch_loop._get_monitor_value = self.monitor_value

    def divide_accumulation(self) -> None:
        """For a spec whose data shards take the place of accumulated batches. The start hooks have
        seen the script's own numbers, from which they may have derived a schedule.
        """
        if self.schedule.is_divided:
            self.trainer.accumulate_grad_batches = self.schedule.accumulation
            self.fit_loop.max_batches = self.batches_per_pass
            self.fit_loop._data_source.instance.length = self.batches_per_pass

    def check_sanity(self) -> None:
        with self.strategy.reading_data(), self.validation.without_processes():
            self.trainer._run_sanity_check()

    def finish_resuming(self) -> None:
        """Replaces the loops' own logic for continuing from `ckpt_path`."""
        epoch_loop = self.epoch_loop
        optimizations = [epoch_loop.automatic_optimization, epoch_loop.manual_optimization]
        for loop in [self.fit_loop, epoch_loop, epoch_loop.val_loop, *optimizations]:
            loop._restarting = False
            if hasattr(loop, "on_iteration_done"):
                loop.on_iteration_done()
        set_count(self.fit_loop.epoch_progress, self.schedule.first_epoch)
        if self.schedule.first_step:
            self.fit_loop.epoch_progress.increment_ready()
            self.fit_loop.epoch_progress.increment_started()

    def monitor_value(self, name: str) -> Tensor | None:
        """ReduceLROnPlateau must see the same value on all ranks."""
        value = self.trainer.callback_metrics.get(name)
        return None if value is None else mean_of_ranks(value)

    def step_counters(self) -> list[tuple[Any, str]]:
        """The attributes from which the Trainer derives `global_step` and the step of its logs."""
        totals = [
            self.epoch_loop.automatic_optimization.optim_progress.optimizer.step.total,
            self.epoch_loop.manual_optimization.optim_step_progress.total,
        ]
        counters = [(total, stage) for total in totals for stage in ("ready", "completed")]
        return [*counters, (self.epoch_loop, "_batches_that_stepped")]

    def follow_batch_changes(self, state: LoopState) -> None:
        """Converts the counters of a parent job with other batches."""
        for change in self.script.batch_changes.all[state.batch_changes :]:
            for (owner, name), first in zip(self.step_counters(), self.first_counts, strict=True):
                setattr(owner, name, first + change.convert(getattr(owner, name) - first))
            self.fit_loop.max_batches = self.batches_per_pass
            state.batch_changes += 1

    def step(self, state: LoopState, batches: list[Any], progress: Progress) -> dict[str, Any]:
        """Returns the loss and the logged values."""
        self.follow_batch_changes(state)
        if self.fit_loop._can_stop_early:
            # If that is set, this is a check or a fork of a job that has stopped early.
            self.trainer.should_stop = False
        if self.fit_loop.done:
            # A check tries a step after the last, for which schedules may have no value.
            self.wants_to_stop = True
            state.metrics = None
            return {"loss": None}
        log = StepLog(self.script, self.trainer)
        self.step_number = progress.step
        self.losses = []
        # A restored rank would lack this value.
        self.strategy.gradients.is_averaged = False
        with log.recording():
            ends_epoch = self.advance(batches, progress, log)
        if list(self.trainer.optimizers) != self.optimizers:
            raise ScriptError(
                "a hook replaces the Trainer's optimizers, so a new worker could not continue",
                hint="return all of them from configure_optimizers(), and choose among them with "
                "manual optimization, or change the parameter groups of one",
                code=Code.UNSUPPORTED_FEATURE,
            )
        state.metrics = self.validation.take_metrics(ends_epoch)
        state.record_names(log.values)
        self.trainer.lightning_module._metric_attributes = None
        loss = torch.stack(self.losses).mean() if self.losses else logged_loss(log.values)
        return log.values | {"loss": loss}

    def advance(self, batches: list[Any], progress: Progress, log: StepLog) -> bool:
        """Returns whether the step has ended one of the Trainer's epochs."""
        schedule = self.schedule
        epochs, step = divmod(schedule.first_step + progress.step, self.script.steps_per_pass)
        self.seeder.seed("before the batches", progress.step)
        self.enter_epoch(schedule.first_epoch + epochs, step)
        self.strategy.share_buffers()
        end = min((step + 1) * schedule.batches_per_shard, self.batches_per_pass)
        set_count(self.epoch_loop.batch_progress, max(end - len(batches), 0))
        is_last_step = end == self.batches_per_pass
        self.strategy.loss_weight = schedule.last_step_weight() if is_last_step else 1.0
        for batch in batches:
            self.train_batch(batch)
        # The Trainer passes these to its logger only every few steps.
        log.values |= self.trainer._logger_connector.metrics["log"]
        self.agree_on_stopping()
        ends_interval = (progress.step + 1) % progress.steps_per_epoch == 0
        # Unlike a script's own Trainer, a default one also validates after a short last interval.
        self.end_step(is_due=ends_interval if self.script.is_main else progress.ends_epoch)
        if self.validation.names is not None:
            self.agree_on_stopping()
        is_last = progress.step + 1 == progress.steps
        ends_epoch = is_last_step or is_last or self.epoch_loop.done
        if ends_epoch:
            self.end_epoch()
        self.wants_to_stop = ends_epoch and self.fit_loop.done and not is_last
        return bool(ends_epoch)

    def enter_epoch(self, epoch: int, step: int) -> None:
        epochs = self.fit_loop.epoch_progress.current
        if epochs.processed < epochs.started <= epoch:
            # Convoy has skipped the step that would have ended the previous epoch.
            set_count(self.epoch_loop.batch_progress, self.batches_per_pass)
            self.epoch_loop.update_lr_schedulers("epoch", update_plateau_schedulers=False)
            self.end_step(is_due=True)
            self.end_epoch()
            self.validation.take_metrics(ends_epoch=True)
        if epochs.processed < epochs.started:
            return
        # A fork continues the epoch in which its parent has ended. A check may try an earlier step.
        is_continued = step > 0 and epochs.processed == epoch + 1
        set_count(self.fit_loop.epoch_progress, epoch if is_continued else max(epoch, epochs.ready))
        self.fit_loop.on_advance_start()
        self.epoch_loop.reset()

    def train_batch(self, batch: Any) -> None:
        trainer = self.trainer
        index = self.epoch_loop.batch_progress.current.ready
        owners = [trainer.lightning_module, trainer.datamodule]
        if any(hooks.overrides(owner, "on_before_batch_transfer") for owner in owners):
            # As in Lightning, this hook gets the batch on the CPU.
            utilities = hooks.lightning_package(trainer.lightning_module).utilities
            batch = utilities.move_data_to_device(batch, "cpu")
        self.seeder.seed("batch", self.step_number, index, Rank.current.index)
        try:
            self.epoch_loop.advance(OneBatch(batch, ends_epoch=index + 1 == self.batches_per_pass))
        except StopIteration:
            self.epoch_loop.batch_progress.is_last_batch = False
            self.script.refuse_unless_accepted(
                "on_train_batch_start",
                "on_train_batch_start returns -1, which skips only that batch, and not the rest of "
                "the epoch",
                "to shorten the epochs, set limit_train_batches",
            )

    def after_training_step(self, output: Any) -> None:
        loss = output.get("loss") if isinstance(output, Mapping) else output
        if isinstance(loss, Tensor):
            self.losses.append(loss.detach().float().mean())
        self.seeder.seed("after a batch", self.step_number, self.epoch_loop.batch_idx)

    def agree_on_stopping(self) -> None:
        """A rank that wants to stop validates first, which all must do together."""
        if Rank.world.size > 1:
            wish = torch.tensor(int(self.trainer.should_stop), device=Rank.world.device)
            dist.all_reduce(wish, dist.ReduceOp.MAX)
            self.trainer.should_stop = bool(wish)

    def end_step(self, is_due: bool) -> None:
        """Validates if the spec's interval has passed and the Trainer has no reason not to."""
        trainer = self.trainer
        with contextlib.ExitStack() as stack:
            stack.enter_context(replacing(trainer, val_check_batch=1 if is_due else sys.maxsize))
            if is_due or trainer.should_stop:
                # A script turns off the sanity check if its hooks need all samples.
                is_short = self.script.is_trial and trainer.num_sanity_val_steps > 0
                stack.enter_context(self.validation.watching(is_short))
                stack.enter_context(self.writing_once())
                self.seeder.seed("validation", self.step_number)
            self.epoch_loop.on_advance_end(OneBatch(None, ends_epoch=False))

    def writing_once(self) -> contextlib.AbstractContextManager[None]:
        """In a script for one device, every rank passes the test of `is_global_zero`."""
        is_other_rank = Rank.current.index > 0 and not self.strategy.is_distributed
        return hook_files.discarding_if(is_other_rank)

    def end_epoch(self) -> None:
        with contextlib.ExitStack() as stack:
            if Rank.world.size > 1 and not self.strategy.is_distributed:
                merge_training_results(self.trainer)
                stack.enter_context(averaging_final_results(self.trainer))
            stack.enter_context(self.validation.keeping_results_whole())
            stack.enter_context(self.writing_once())
            self.seeder.seed("end of an epoch", self.step_number)
            self.fit_loop.on_advance_end()
        # All results have been reset, and are created again when they are next logged.
        self.epoch_loop._results.clear()


def set_count(progress: Any, count: int) -> None:
    """Sets a progress tracker to `count` finished epochs or batches."""
    for stage in ("ready", "started", "processed", "completed"):
        change = count - getattr(progress.current, stage)
        setattr(progress.current, stage, count)
        setattr(progress.total, stage, getattr(progress.total, stage) + change)

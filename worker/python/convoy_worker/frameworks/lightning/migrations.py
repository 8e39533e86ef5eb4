"""Loads the checkpoints of releases that imitated the Trainer; see `state.migrations`. They lack
the Trainer's counters, which follow from the step, since such a job had one update in each.

A *pass* is one of the Trainer's epochs.
"""

import math
from typing import Any

from convoy_worker.frameworks.job_result import Checkpoint, JobResult
from convoy_worker.frameworks.lightning.callbacks import of_kind
from convoy_worker.frameworks.lightning.trainer_loop import TrainerLoop, set_count
from convoy_worker.ranks.imitated_ranks import ImitatedRanks
from convoy_worker.state.migrations import LossFormState
from convoy_worker.state.schedules import Schedule


def continue_job(state: dict[str, Any], stored: LossFormState | ImitatedRanks) -> None:
    """Takes the `state` of a new rank to the end of the stored step."""
    driver: TrainerLoop = state["driver"]
    script = driver.script
    earlier_passes, step_in_pass = divmod(stored.steps - 1, script.steps_per_pass)
    if stored.steps:
        driver.step_number = stored.steps - 1
        # This runs hooks, whose changes the stored state then replaces.
        driver.enter_epoch(earlier_passes, 0)
    stored.load_into(state["model"], state["optimizers"][0], state["schedulers"])
    stored.load_loss_scale(driver.trainer.scaler)
    state["loop"].batch_changes = len(script.batch_changes.all)
    if not stored.steps:
        return
    manual_progress = driver.epoch_loop.manual_optimization.optim_step_progress
    set_counts(manual_progress, stored.manual_updates, 0)
    set_batch_counts(
        driver.trainer, stored.steps, script.steps_per_pass, driver.schedule.batches_per_shard
    )
    ends_pass = step_in_pass + 1 == script.steps_per_pass
    epoch_length = script.provided["steps_per_epoch"]
    ends_epoch = stored.steps % epoch_length == 0 or stored.steps == script.steps
    if ends_epoch and stored.epochs < math.ceil(stored.steps / epoch_length):
        state["loop"].metrics = evaluate(driver, ends_pass)
    elif ends_pass:
        set_count(driver.fit_loop.epoch_progress, earlier_passes + 1)


def evaluate(driver: TrainerLoop, ends_pass: bool) -> dict[str, float] | None:
    """Does what followed the checkpoint, and returns the metrics."""
    # A job that counts steps has advanced these schedulers with the step.
    if ends_pass and "steps" not in driver.script.training:
        driver.epoch_loop.update_lr_schedulers("epoch", update_plateau_schedulers=False)
    with driver.validation.on_all_samples():
        driver.end_step(is_due=True)
        if ends_pass:
            driver.end_epoch()
    driver.trainer.lightning_module._metric_attributes = None
    return driver.validation.take_metrics(ends_pass)


def load_result(
    trainer: Any, result: JobResult, checkpoint: Checkpoint, steps_per_pass: int
) -> None:
    """For the rest of the script."""
    schedules = []
    for config in trainer.lr_scheduler_configs:
        # The job counts other epochs in steps. The Trainer saves before it steps on a plateau.
        if result.steps_per_pass is None or config.reduce_on_plateau:
            schedules.append(Schedule(config.scheduler))
        else:
            schedules.append(Schedule(config.scheduler, config.interval, config.frequency))
    result.load_parts(checkpoint, trainer.lightning_module, trainer.optimizers[0], schedules)
    step = checkpoint.step
    set_batch_counts(trainer, step, steps_per_pass, trainer.accumulate_grad_batches)
    epochs = trainer.fit_loop.epoch_progress
    passes = math.ceil(step / steps_per_pass)
    set_counts(epochs, passes, passes)
    # The Trainer also ends a pass that it has stopped in.
    if step % steps_per_pass and step != result.steps:
        for tracker in (epochs.total, epochs.current):
            tracker.processed = tracker.completed = passes - 1
    trainer.should_stop = result.stopped_early and step == result.steps


def set_batch_counts(trainer: Any, step: int, steps_per_pass: int, batches_per_step: int) -> None:
    """Sets the counters of batches and updates to their values after `step` steps."""
    loop = trainer.fit_loop.epoch_loop
    earlier_passes, steps_in_pass = divmod(step - 1, steps_per_pass)
    steps_in_pass += 1
    pass_batches = min(steps_per_pass * batches_per_step, trainer.num_training_batches)
    batches = min(steps_in_pass * batches_per_step, pass_batches)
    set_counts(loop.batch_progress, earlier_passes * pass_batches + batches, batches)
    loop.batch_progress.is_last_batch = steps_in_pass == steps_per_pass
    optimizer_progress = loop.automatic_optimization.optim_progress.optimizer
    set_counts(optimizer_progress.step, step, steps_in_pass)
    set_counts(optimizer_progress.zero_grad, step, steps_in_pass)
    loop._batches_that_stepped = step


def set_counts(progress: Any, total: int, current: int) -> None:
    """Sets all stages of one of Lightning's counters: ready, started and so on."""
    for tracker, count in ((progress.total, total), (progress.current, current)):
        vars(tracker).update(dict.fromkeys(vars(tracker), count))


def guess_names(values: dict[str, float], loss: float, loss_name: str) -> dict[str, float]:
    """The logged `values` of a step under the module's names, which the job has not stored."""
    # A module that logs "val/loss" likely uses the prefix.
    prefix = "train/" if loss_name.endswith("/loss") else ""
    if not any("loss" in name for name in values):
        values = values | {"loss": loss}
    return {
        name if name.startswith("train") else prefix + name: value for name, value in values.items()
    }


def rate_rows(
    trainer: Any, result: JobResult, steps_per_pass: int
) -> list[tuple[int, dict[str, float]]]:
    """What a LearningRateMonitor would have logged, with the steps."""
    monitors = of_kind(trainer, "LearningRateMonitor")
    if not monitors:
        return []
    intervals = {config.interval for config in trainer.lr_scheduler_configs}
    if monitors[0].logging_interval:
        intervals = {monitors[0].logging_interval}
    name = f"lr-{type(trainer.optimizers[0]).__name__}"
    # It logs in the first step of each pass, or else in the last of each logging interval.
    period, offset = steps_per_pass, 1
    if intervals != {"epoch"}:
        period, offset = trainer.log_every_n_steps, 0
    rows = []
    for entry in result.training:
        end = entry.step - offset
        if period and end // period != (end - entry.steps) // period:
            rows.append((entry.step, {name: entry.learning_rate}))
    return rows

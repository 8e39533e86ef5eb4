"""Loads the checkpoints of releases that imitated a Hugging Face `Trainer`; see `state.migrations`.

These have no `TrainerState`. Its position follows from the steps, and the rest of the script
rebuilds its history from the job's curves. `total_flos` lacks the imitated steps.
"""

import math
from collections.abc import Callable
from typing import Any

from convoy_worker.frameworks.hugging_face.loop import Loop
from convoy_worker.frameworks.hugging_face.recipe import evaluates, metric_name
from convoy_worker.frameworks.job_result import Checkpoint, JobResult, TrainedSteps
from convoy_worker.state.migrations import LossFormState
from convoy_worker.state.schedules import Schedule, follows_metric


def continue_job(loop: Loop, stored: LossFormState) -> None:
    """`loop` is that of a new rank."""
    trainer = loop.trainer
    # Accelerate has wrapped the optimizer.
    stored.load_into(trainer.model, trainer.optimizer.optimizer, [trainer.lr_scheduler])
    stored.load_loss_scale(trainer.accelerator.scaler)
    if stored.steps == 0:
        return
    loop.set_position(stored.steps)
    trainer._globalstep_last_logged = stored.steps
    loop.record.imitated_steps = stored.steps
    loop.record.started_epoch = (stored.steps - 1) // loop.steps_per_pass
    epochs = stored.steps / loop.script.provided["steps_per_epoch"]
    ends_epoch = epochs.is_integer() or stored.steps == loop.script.steps
    if ends_epoch and evaluates(trainer):
        # The checkpoint may precede the evaluation, which Convoy now expects in the state.
        trainer._evaluate(None, loop.ignored_keys, skip_scheduler=stored.epochs >= epochs)
        loop.end_step()


def load_checkpoint(trainer: Any, result: JobResult, checkpoint: Checkpoint) -> None:
    """For the rest of the script."""
    scheduler = trainer.lr_scheduler
    if follows_metric(scheduler):
        monitor = metric_name(trainer.args.metric_for_best_model or "loss")
        schedule = Schedule(scheduler, interval="epoch", monitor=monitor)
    else:
        schedule = Schedule(scheduler, interval="step")
    result.load_parts(checkpoint, trainer.model, trainer.optimizer.optimizer, [schedule])
    # The Trainer leaves the model in the mode in which it has last used it.
    trainer.model.train(checkpoint.step not in result.evaluations)


def rebuild_history(
    result: JobResult, steps: int, steps_per_pass: int, control_after: Callable[[int], Any]
) -> list[dict[str, Any]]:
    """The entries that the Trainer would have logged in its first `steps`."""
    training = {entry.step: entry for entry in result.training}
    history = []
    unlogged = []
    for step in range(1, steps + 1):
        position = {"epoch": step / steps_per_pass, "step": step}
        if step in training:
            unlogged.append(training[step])
        if unlogged and control_after(step).should_log:
            latest = unlogged[-1]
            logs = {"loss": mean_loss(unlogged), "learning_rate": latest.learning_rate}
            history.append(latest.values | logs | position)
            unlogged = []
        if metrics := result.evaluations.get(step):
            history.append({f"eval_{name}": value for name, value in metrics.items()} | position)
    return history


def mean_loss(entries: list[TrainedSteps]) -> float:
    """Like the Trainer, this leaves out losses that are not finite."""
    finite = [entry for entry in entries if math.isfinite(entry.loss)]
    steps = sum(entry.steps for entry in finite)
    return sum(entry.loss * entry.steps for entry in finite) / steps if steps else math.nan

"""Reads the *recipe* of a Hugging Face `Trainer`: its batch size, training length, precision and
similar settings. Each is declared as the job spec key that replaces it. To *declare* a key is to
record it for `convoy new`, and to refuse a spec that differs; see `Recipe`.
"""

import math
import sys
from pathlib import Path
from typing import Any, NamedTuple

import transformers

from convoy_worker.frameworks.recipe import Recipe, batch_count, batches_per_device, sampler_of
from convoy_worker.process.errors import ScriptError
from convoy_worker.process.needed_keys import need
from convoy_worker.script.script import Script
from convoy_worker.script.takeover import TrainerCall

# The default and the limit of `checkpoints.keep_last`. Must match those in `common/src`.
DEFAULT_KEPT_CHECKPOINTS = 3
MAX_KEPT_CHECKPOINTS = 16
# The default of `TrainingArguments`, with which a script asks for no particular checkpoints.
DEFAULT_SAVE_STEPS = 500


class Schedule(NamedTuple):
    """How the Trainer would train without Convoy. A *pass* is one of its epochs."""

    batch_size: int
    # The batches of one rank in a step; see `Recipe.batches_per_shard`.
    batches_per_shard: int
    batches_per_pass: float
    steps_per_pass: int
    # The steps of the checkpoint that the Trainer resumes from, which `steps` includes.
    first_step: int
    steps: int
    # The steps between evaluations, or None for once per pass.
    evaluation_interval: int | None

    def starts_between_evaluations(self) -> bool:
        return self.first_step % (self.evaluation_interval or self.steps_per_pass) != 0


def read_schedule(recipe: Recipe, call: TrainerCall, loader: Any, devices: int = 1) -> Schedule:
    arguments = call.trainer.args
    size = (
        getattr(loader.batch_sampler, "batch_size", None) or arguments.per_device_train_batch_size
    )
    # If the sampler has no length, assume that it takes each sample once.
    batches = batch_count(loader) or len(loader.dataset) / size
    if devices > 1:
        batches = batches_per_device(loader, batches, devices)
    steps_per_pass = math.ceil(batches / arguments.gradient_accumulation_steps)
    if arguments.max_steps > 0:
        steps = arguments.max_steps
    else:
        steps = math.ceil(arguments.num_train_epochs * steps_per_pass)
    return Schedule(
        batch_size=size,
        batches_per_shard=recipe.batches_per_shard(size, arguments.gradient_accumulation_steps),
        batches_per_pass=batches,
        steps_per_pass=steps_per_pass,
        first_step=resumed_steps(call, steps),
        steps=steps,
        evaluation_interval=evaluation_interval(arguments, steps),
    )


def evaluation_interval(arguments: Any, steps: int) -> int | None:
    return in_steps(arguments.eval_steps, steps) if arguments.eval_strategy == "steps" else None


def in_steps(interval: float, steps: int) -> int:
    """An interval below 1 is a fraction of all `steps`."""
    return math.ceil(interval * steps) if interval < 1 else int(interval)


def resumed_steps(call: TrainerCall, steps: int) -> int:
    folder = call.arguments.get("resume_from_checkpoint")
    if not folder:
        return 0
    file = Path(folder, transformers.trainer.TRAINER_STATE_NAME)
    resumed: int = transformers.TrainerState.load_from_json(str(file)).global_step
    if resumed >= steps:
        raise ScriptError(
            f"{call.line}: the Trainer resumes from {folder}, which has already trained {resumed} "
            f"of {steps} steps",
            hint=[
                "to train again, move that folder away, or choose an empty --output_dir",
                "to continue from it, raise num_train_epochs or max_steps",
            ],
        )
    return resumed


def evaluates(trainer: Any) -> bool:
    """Whether the job has validation metrics."""
    return trainer.args.eval_strategy != "no" and trainer.eval_dataset is not None


def declare_recipe(recipe: Recipe, trainer: Any, loader: Any, schedule: Schedule) -> None:
    arguments = trainer.args
    recipe.declare_batch(
        schedule.batch_size,
        arguments.gradient_accumulation_steps,
        devices=1,
        model=trainer.model,
    )
    recipe.declare_drop_last(drops_last(loader), schedule.batch_size)
    if sampler_of(loader) is not loader.batch_sampler:
        samples = batch_count(sampler_of(loader)) or len(loader.dataset)
        recipe.declare_last_batch(samples, schedule.batches_per_shard)
    declare_length(recipe, trainer, loader, schedule)
    # Only suggest the seed to `convoy new`, without a refusal if the spec differs. The script's
    # seed still sets the initial weights, and the spec's sets the sample order and augmentation.
    need("training.seed", arguments.seed)
    if arguments.bf16:
        recipe.declare("training.precision", "bf16")
    else:
        recipe.choose("training.precision", "f16" if arguments.fp16 else None)
    if arguments.metric_for_best_model and evaluates(trainer):
        declare_best_model(recipe, arguments)
    suggest_kept_checkpoints(recipe.script, arguments, schedule)


def declare_length(recipe: Recipe, trainer: Any, loader: Any, schedule: Schedule) -> None:
    script = recipe.script
    steps = schedule.steps - schedule.first_step
    interval = schedule.evaluation_interval
    if may_drop_batches(trainer, loader, schedule):
        # Count in steps, which keeps the Trainer's length and its learning rates.
        recipe.declare("training.steps", steps)
        recipe.declare("training.evaluate_every_steps", interval or schedule.steps_per_pass)
    else:
        recipe.declare_length(steps, schedule.steps_per_pass, interval)
    if schedule.first_step:
        report_resumption(script, trainer, schedule)


def report_resumption(script: Script, trainer: Any, schedule: Schedule) -> None:
    """The job begins with a new pass over the data, and counts its steps from 0."""
    script.notes.append(
        f"the job continues from the Trainer's step {schedule.first_step} with a new pass over the "
        "data. Convoy counts the steps from there"
    )
    if schedule.first_step % schedule.steps_per_pass and not trainer.args.ignore_data_skip:
        script.refuse_unless_accepted(
            "resume_from_checkpoint",
            f"the checkpoint's step {schedule.first_step} is within an epoch, but the job starts a "
            "new pass, so it repeats some samples and leaves out others",
            "or resume from a checkpoint that was saved at the end of an epoch",
        )
    if evaluates(trainer) and schedule.starts_between_evaluations():
        script.refuse_unless_accepted(
            "resume_from_checkpoint",
            f"the checkpoint's step {schedule.first_step} is between two evaluations, and Convoy "
            "counts the steps to each evaluation from there",
            "or resume from a checkpoint that was saved at an evaluation",
        )


def may_drop_batches(trainer: Any, loader: Any, schedule: Schedule) -> bool:
    """Whether the Trainer ends each pass with a step of fewer batches, which Convoy may drop."""
    has_whole_batches = drops_last(loader) or sampler_of(loader) is loader.batch_sampler
    remainder = schedule.batches_per_pass % trainer.args.gradient_accumulation_steps
    return has_whole_batches and remainder != 0


def drops_last(loader: Any) -> bool:
    return getattr(loader.batch_sampler, "drop_last", False)


def declare_best_model(recipe: Recipe, arguments: Any) -> None:
    metric = metric_name(arguments.metric_for_best_model)
    recipe.declare_ranking(metric, arguments.greater_is_better)
    if arguments.load_best_model_at_end:
        recipe.declare("python.load_best", True)


def apply_spec(recipe: Recipe, trainer: Any) -> None:
    """The Trainer clips and stops early by itself, but the spec may repeat or replace these."""
    arguments = trainer.args
    clip_norm = arguments.max_grad_norm if (arguments.max_grad_norm or 0) > 0 else None
    if clip_norm := recipe.choose("python.clip_norm", clip_norm):
        arguments.max_grad_norm = clip_norm
    stoppers = [
        callback
        for callback in trainer.callback_handler.callbacks
        if isinstance(callback, transformers.EarlyStoppingCallback)
    ]
    recipe.choose("training.patience", stoppers[0].early_stopping_patience if stoppers else None)
    if stoppers and recipe.script.training.get("patience"):
        # Convoy stops the job instead.
        stoppers[0].early_stopping_patience = sys.maxsize


def suggest_kept_checkpoints(script: Script, arguments: Any, schedule: Schedule) -> None:
    """The rest of the script writes the Trainer's checkpoints from those that the job has kept."""
    if arguments.save_strategy == "epoch":
        interval = schedule.steps_per_pass
    elif arguments.save_strategy == "steps":
        interval = in_steps(arguments.save_steps, schedule.steps)
    else:
        return
    # Convoy saves at the end of its epochs, which are the intervals between evaluations.
    epoch_steps = schedule.evaluation_interval or schedule.steps_per_pass
    epochs, remainder = divmod(interval, epoch_steps)
    if not 0 < interval < schedule.steps:
        return
    if remainder:
        report_unsaved_steps(script, arguments, interval, epoch_steps)
        return
    latest_epochs = (arguments.save_total_limit or math.inf) * epochs
    if latest_epochs > MAX_KEPT_CHECKPOINTS:
        need("checkpoints.keep_every", epochs)
    elif latest_epochs > DEFAULT_KEPT_CHECKPOINTS:
        need("checkpoints.keep_last", latest_epochs)


def report_unsaved_steps(script: Script, arguments: Any, interval: int, epoch_steps: int) -> None:
    problem = (
        f"the Trainer saves every {interval} steps, but the job keeps checkpoints only at "
        f"multiples of {epoch_steps}"
    )
    is_default = arguments.save_strategy == "steps" and arguments.save_steps == DEFAULT_SAVE_STEPS
    # A script that keeps only its latest few saves them for a restart, which Convoy replaces.
    if is_default or 0 < (arguments.save_total_limit or 0) <= DEFAULT_KEPT_CHECKPOINTS:
        script.notes.append(problem)
        return
    script.refuse_unless_accepted(
        "save_steps",
        problem,
        f'set save_strategy="steps" and save_steps to a multiple of {epoch_steps}',
    )


def metric_name(name: str) -> str:
    """Convoy's name for a metric, which lacks the prefix that the Trainer adds."""
    return name.removeprefix("eval_")

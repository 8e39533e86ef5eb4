"""Reads the *recipe* of a Hugging Face `Trainer`: its batch size, training length, precision and
similar settings. Each is declared as the job spec key that replaces it, and settings that Convoy
ignores are listed in warnings. To *declare* a key is to record it for `convoy new`, and to warn if
the job's spec differs; see `Recipe`.
"""

import math
from typing import Any

import transformers

from convoy_worker.frameworks.recipe import Recipe, batch_count, class_names, sampler_of
from convoy_worker.process.errors import Code
from convoy_worker.process.needed_keys import need

# The TrainingArguments that have no effect in Convoy. Setting one causes a warning.
UNUSED_ARGUMENTS = (
    "auto_find_batch_size",
    "bf16_full_eval",
    "deepspeed",
    "eval_delay",
    "eval_on_start",
    "fp16_full_eval",
    "fsdp",
    "include_for_metrics",
    "push_to_hub",
    "torch_compile",
)
# The methods of the Trainer that Convoy never calls. Overriding one causes a warning.
UNUSED_METHODS = (
    "training_step",
    "evaluate",
    "evaluation_loop",
    "save_model",
    "_maybe_log_save_evaluate",
    "_save_checkpoint",
)
# Callbacks that only send the results to a tracker.
TRACKING_CALLBACKS = ("MLflowCallback", "TensorBoardCallback", "WandbCallback")
# Callbacks that Convoy's own features replace.
REPLACED_CALLBACKS = (
    "DefaultFlowCallback",
    "EarlyStoppingCallback",
    "NotebookProgressCallback",
    "PrinterCallback",
    "ProgressCallback",
)


def declare_recipe(recipe: Recipe, trainer: Any, loader: Any) -> None:
    arguments = trainer.args
    accumulation = arguments.gradient_accumulation_steps
    size = (
        getattr(loader.batch_sampler, "batch_size", None) or arguments.per_device_train_batch_size
    )
    recipe.declare_batch(
        size,
        accumulation,
        devices=1,
        model=trainer.model,
        may_split=sampler_of(loader) is not loader.batch_sampler,
    )
    recipe.declare_drop_last(getattr(loader.batch_sampler, "drop_last", False), size)
    # If the sampler has no length, assume that it takes each sample once.
    batches = batch_count(loader) or len(loader.dataset) / size
    # A pass is one of the Trainer's epochs.
    steps_per_pass = math.ceil(batches / accumulation)
    if arguments.max_steps > 0:
        steps = arguments.max_steps
    else:
        steps = math.ceil(arguments.num_train_epochs * steps_per_pass)
    recipe.declare_length(steps, steps_per_pass, evaluation_interval(arguments, steps))
    # Only suggest the seed to `convoy new`, without a warning if the spec differs. The script's
    # seed still sets the initial weights, and the spec's sets the sample order and augmentation.
    need("training.seed", arguments.seed)
    precision = None
    if arguments.bf16:
        precision = "bf16"
    elif arguments.fp16:
        precision = "f16"
    recipe.declare_optional("training.precision", precision)
    clips = arguments.max_grad_norm is not None and arguments.max_grad_norm > 0
    recipe.declare_optional("python.clip_norm", arguments.max_grad_norm if clips else None)
    if arguments.metric_for_best_model and trainer.eval_dataset is not None:
        recipe.declare_ranking(
            metric_name(arguments.metric_for_best_model), arguments.greater_is_better
        )
    declare_callbacks(recipe, trainer.callback_handler.callbacks)
    recipe.script.warn_of(
        "these TrainingArguments have no effect",
        [name for name in UNUSED_ARGUMENTS if getattr(arguments, name, None)],
    )
    is_seq2seq = isinstance(trainer, transformers.Seq2SeqTrainer)
    base = transformers.Seq2SeqTrainer if is_seq2seq else transformers.Trainer
    overridden = [
        name
        for name in UNUSED_METHODS
        if getattr(type(trainer), name, None) is not getattr(base, name, None)
    ]
    recipe.script.warn_of(f"these methods of {type(trainer).__name__} are not run", overridden)
    if arguments.load_best_model_at_end:
        recipe.script.notes.append(
            "load_best_model_at_end has no effect: use `convoy fetch --best` to get the best model"
        )


def evaluation_interval(arguments: Any, steps: int) -> int | None:
    """The steps between evaluations, or None for once per epoch. `steps` is the total length."""
    if arguments.eval_strategy != "steps":
        return None
    # A value below 1 is a fraction of all steps.
    if arguments.eval_steps < 1:
        return math.ceil(arguments.eval_steps * steps)
    return int(arguments.eval_steps)


def declare_callbacks(recipe: Recipe, callbacks: list[Any]) -> None:
    stopper_type = transformers.EarlyStoppingCallback
    stoppers = [callback for callback in callbacks if isinstance(callback, stopper_type)]
    stopper = stoppers[0] if stoppers else None
    recipe.declare_optional(
        "training.patience", stopper.early_stopping_patience if stopper else None
    )
    if stopper and stopper.early_stopping_threshold:
        recipe.script.warn(
            Code.CHANGED_TRAINING, "early_stopping_threshold has no effect: any improvement counts"
        )
    unused = [name for name in class_names(callbacks) if name not in REPLACED_CALLBACKS]
    trackers = [name for name in unused if name in TRACKING_CALLBACKS]
    others = [name for name in unused if name not in trackers]
    recipe.script.warn_of("these callbacks are not run", others)
    recipe.script.warn_of(
        "Convoy logs to MLflow and W&B only with --track, and these callbacks are not run",
        trackers,
        code=Code.IGNORED_CODE,
    )


def metric_name(name: str) -> str:
    """Convoy's name for a metric, which lacks the prefix that the Trainer adds."""
    return name.removeprefix("eval_")

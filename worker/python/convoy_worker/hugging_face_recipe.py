"""Reads the recipe of a Hugging Face `Trainer`."""

import math
from typing import Any

import transformers

from .needed_keys import need
from .recipe import Recipe, class_names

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
UNUSED_METHODS = ("training_step", "evaluate", "evaluation_loop", "save_model", "_maybe_log_save_evaluate", "_save_checkpoint")
# Convoy does their work.
REPLACED_CALLBACKS = ("DefaultFlowCallback", "EarlyStoppingCallback", "NotebookProgressCallback", "PrinterCallback", "ProgressCallback")


def state_recipe(recipe: Recipe, trainer: Any, samples: int, may_split: bool) -> None:
    arguments = trainer.args
    global_batch = recipe.state_batch(arguments.per_device_train_batch_size, arguments.gradient_accumulation_steps, trainer.model, may_split)
    steps_per_pass = max((math.floor if arguments.dataloader_drop_last else math.ceil)(samples / global_batch), 1)
    has_steps = arguments.max_steps > 0
    steps = arguments.max_steps if has_steps else math.ceil(arguments.num_train_epochs * steps_per_pass)
    recipe.state_length(None, steps, steps_per_pass, evaluation_interval(arguments, steps))
    # The script has used its seed already, so another one in the spec is no contradiction.
    need("training.seed", arguments.seed)
    if arguments.dataloader_drop_last:
        recipe.state("training.drop_last", True)
    if arguments.bf16 or arguments.fp16:
        recipe.state("training.precision", "bf16" if arguments.bf16 else "f16")
    if arguments.max_grad_norm and arguments.max_grad_norm > 0:
        recipe.state("python.clip_norm", arguments.max_grad_norm)
    if arguments.metric_for_best_model and trainer.eval_dataset is not None:
        recipe.state_ranking(metric_name(arguments.metric_for_best_model), arguments.greater_is_better)
    state_callbacks(recipe, trainer.callback_handler.callbacks)
    recipe.list_unused("these TrainingArguments have no effect", [name for name in UNUSED_ARGUMENTS if getattr(arguments, name, None)])
    overridden = [name for name in UNUSED_METHODS if getattr(type(trainer), name, None) is not getattr(transformers.Trainer, name, None)]
    recipe.list_unused(f"these methods of {type(trainer).__name__} are not run", overridden)
    if arguments.load_best_model_at_end:
        recipe.script.notes.append("load_best_model_at_end: `convoy fetch --best` gives that model")


def evaluation_interval(arguments: Any, steps: int) -> int | None:
    if arguments.eval_strategy != "steps":
        return None
    # A value below 1 is a share of all steps.
    return math.ceil(arguments.eval_steps * steps) if arguments.eval_steps < 1 else int(arguments.eval_steps)


def state_callbacks(recipe: Recipe, callbacks: list[Any]) -> None:
    for callback in callbacks:
        if isinstance(callback, transformers.EarlyStoppingCallback):
            recipe.state("training.patience", callback.early_stopping_patience)
            recipe.list_unused("any improvement counts, so this has no effect", ["early_stopping_threshold"] * bool(callback.early_stopping_threshold))
    unused = [name for name in class_names(callbacks) if name not in REPLACED_CALLBACKS]
    recipe.list_unused("these callbacks are not run (for MLflow and W&B, use --track)", unused)


def metric_name(name: str) -> str:
    return name.removeprefix("eval_")

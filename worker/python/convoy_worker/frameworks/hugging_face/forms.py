"""Decides which form the script of a Hugging Face `Trainer` needs, and reports what neither runs.

The "loss" form is faster, so it serves each script that loses nothing in it.
"""

from typing import Any, NoReturn

import transformers
from torch import nn

from convoy_worker.frameworks.hugging_face.customization import (
    is_replaced,
    overridden_methods,
    running_callbacks,
    training_events,
)
from convoy_worker.frameworks.hugging_face.recipe import Schedule, drops_last
from convoy_worker.frameworks.recipe import (
    class_names,
    drops_short_step,
    has_batch_norm,
    sampler_of,
)
from convoy_worker.process.errors import Code, ScriptError, list_names
from convoy_worker.process.needed_keys import need
from convoy_worker.script.script import Script
from convoy_worker.script.takeover import TrainerCall

STEP_CURE = 'write a new spec with `convoy new`, which sets python.form = "step"'
# The TrainingArguments that only the Trainer's own evaluation follows.
EVALUATION_ARGUMENTS = ("batch_eval_metrics", "eval_delay", "eval_on_start", "include_for_metrics")
# The methods that only the Trainer's own loop calls.
LOOP_METHODS = (
    "training_step",
    "evaluate",
    "evaluation_loop",
    "log",
    "_clip_grad_norm",
    "_determine_best_metric",
    "_evaluate",
    "_maybe_log_save_evaluate",
    "_prepare_for_training",
    "_wrap_model",
)
# The methods that count the items of a whole step.
COUNTING_METHODS = ("get_batch_samples", "_get_num_items_in_batch")
# What changes without each of these TrainingArguments, which can't run in either form.
REFUSED_ARGUMENTS = {
    "auto_find_batch_size": "the batch stays the same when memory runs out",
    "deepspeed": "each worker holds the whole model, and the settings of DeepSpeed don't apply",
    "fsdp": "each worker holds the whole model",
    "parallelism_config": "each worker holds the whole model",
}
EPOCH_STOP_CHANGE = "control.should_epoch_stop has no effect, so each epoch trains on all its data"


def check_form(script: Script, call: TrainerCall) -> None:
    """Fails if the spec's form can't run the script."""
    if script.form != "loss":
        return
    if features := features_of_loop(script, call):
        require_step_form(features)
    check_token_weights(script, call.trainer)


def check_token_weights(script: Script, trainer: Any) -> None:
    """Under DDP, the Trainer divides by the tokens of all devices. A shard knows only its own."""
    if script.training["data_shards"] == 1 or not counts_tokens(trainer):
        return
    # A job can't change its form, so one that has started needs a way to continue.
    if not script.refusals.accepted_among(["token_weights"]):
        require_step_form(
            ["a per-token loss on several data shards"],
            'or add "token_weights" to python.accept, to give each shard the same weight',
        )
    script.refuse_unless_accepted(
        "token_weights", "a per-token loss is normalised within each data shard"
    )


def check_last_step(script: Script, loader: Any, schedule: Schedule) -> None:
    if script.form != "loss" or drops_last(loader):
        return
    has_plain_batches = sampler_of(loader) is not loader.batch_sampler
    if has_plain_batches and drops_short_step(script, loader, schedule.steps_per_pass):
        require_step_form(["the short last step of each epoch"])


def require_step_form(features: list[str], *other_cures: str) -> NoReturn:
    need("python.form", "step")
    raise ScriptError(
        f'the "loss" form can\'t run {list_names(features)}',
        hint=[STEP_CURE, *other_cures],
        code=Code.UNSUPPORTED_FEATURE,
    )


def features_of_loop(script: Script, call: TrainerCall) -> list[str]:
    """Names the script's features that need the Trainer's own loop."""
    trainer = call.trainer
    arguments = trainer.args
    features = class_names(own_callbacks(trainer))
    features += [f"{name}()" for name in overridden_methods(trainer, LOOP_METHODS)]
    features += [name for name in EVALUATION_ARGUMENTS if getattr(arguments, name, None)]
    accumulates = arguments.gradient_accumulation_steps > 1
    modules = trainer.model.modules()
    conditions = {
        "resume_from_checkpoint": call.arguments.get("resume_from_checkpoint"),
        "several evaluation sets": isinstance(trainer.eval_dataset, dict)
        and arguments.eval_strategy != "no",
        "BatchNorm with gradient accumulation": accumulates and has_batch_norm(trainer.model),
        "a per-token loss with gradient accumulation": accumulates and counts_tokens(trainer),
        "SyncBatchNorm": any(isinstance(module, nn.SyncBatchNorm) for module in modules),
        "code that reads log_history": any(b"log_history" in text for text in script.sources()),
        "a Trainer with python.ranks": script.has_ranks,
    }
    return features + [name for name, is_met in conditions.items() if is_met]


def own_callbacks(trainer: Any) -> list[Any]:
    """The callbacks that do more during training than the spec's keys can express."""
    callbacks = [
        callback
        for callback in running_callbacks(trainer)
        if training_events(callback) and type(callback) is not transformers.DefaultFlowCallback
    ]
    return [] if len(callbacks) == 1 and equals_patience(callbacks[0]) else callbacks


def equals_patience(callback: Any) -> bool:
    """Whether `training.patience` stops at the same step as this callback."""
    return (
        type(callback) is transformers.EarlyStoppingCallback
        and callback.early_stopping_patience > 0
        and not callback.early_stopping_threshold
    )


def counts_tokens(trainer: Any) -> bool:
    """Whether the loss may be divided by a count that differs between the batches of a step."""
    if trainer.compute_loss_func or overridden_methods(trainer, COUNTING_METHODS):
        return True
    name = type(trainer.model).__name__
    has_one_label = name.endswith(("Classification", "MultipleChoice")) and "Token" not in name
    return trainer.model_accepts_loss_kwargs and not has_one_label


def report_unsupported(script: Script, call: TrainerCall) -> None:
    """Refuses or warns of the features that the script's form does not run."""
    trainer = call.trainer
    for name, change in REFUSED_ARGUMENTS.items():
        if call.options.get(name) or getattr(trainer.args, name, None):
            script.refuse_unless_accepted(name, f"{name} has no effect: {change}")
    if overridden_methods(trainer, ["_run_epoch"]):
        script.refuse_unless_accepted(
            "_run_epoch",
            f"{type(trainer).__name__}._run_epoch() is not run, since Convoy starts each step",
            "move its code into training_step() or a callback",
        )
    if any(map(only_stops_epochs, own_callbacks(trainer))):
        script.refuse_unless_accepted("should_epoch_stop", EPOCH_STOP_CHANGE)
    optimizer = getattr(trainer.args.optim, "value", trainer.args.optim)
    if optimizer.endswith(("lomo", "_layerwise")):
        raise ScriptError(
            f"the optimizer {optimizer} updates the weights during the backward pass, before the "
            "gradients of the data shards are averaged",
            hint="choose another --optim",
            code=Code.UNSUPPORTED_FEATURE,
        )
    warn_of_ignored_code(script, trainer)


def only_stops_epochs(callback: object) -> bool:
    """Guesses from the names in its methods. A step finds the remaining cases when they occur."""
    methods = [getattr(callback, event) for event in training_events(callback)]
    names = [method.__code__.co_names for method in methods if hasattr(method, "__code__")]
    return any("should_epoch_stop" in used and "should_training_stop" not in used for used in names)


def warn_of_ignored_code(script: Script, trainer: Any) -> None:
    """None of this changes the training."""
    subclasses = [
        callback
        for callback in trainer.callback_handler.callbacks
        if is_replaced(callback) and not type(callback).__module__.startswith("transformers.")
    ]
    script.warn_of(
        "these callbacks extend a tracker or a progress bar, and don't run during training",
        class_names(subclasses),
        code=Code.IGNORED_CODE,
    )
    if script.form == "loss" and trainer.args.torch_compile:
        script.warn(
            Code.IGNORED_CODE,
            "torch_compile has no effect",
            'to compile the model, set python.form = "step"',
        )

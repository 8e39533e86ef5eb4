"""Refuses the features of a Hugging Face `Trainer` that can't run in a job."""

import itertools
import re
from typing import Any

from convoy_worker.frameworks.hugging_face.hooks import (
    is_replaced,
    overridden_methods,
    running_callbacks,
    training_events,
)
from convoy_worker.frameworks.recipe import class_names
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.script.script import Script
from convoy_worker.script.takeover import TrainerCall

# What changes without each of these TrainingArguments.
REFUSED_ARGUMENTS = {
    "auto_find_batch_size": "the batch stays the same when memory runs out",
    "deepspeed": "each worker holds the whole model, and the settings of DeepSpeed don't apply",
    "fsdp": "each worker holds the whole model",
    "parallelism_config": "each worker holds the whole model",
}
EPOCH_STOP_CHANGE = "control.should_epoch_stop has no effect, so each epoch trains on all its data"
# The names of functions with which a callback reads a checkpoint, or sends it elsewhere.
READING_NAME = re.compile(
    r"(\w*_)?(archive|copy(2|file|tree)|load|move|push|r?sync|upload)(_\w*)?"
    r"|add_dir|add_file|from_pretrained|iterdir|listdir|log_artifacts?|r?glob|subprocess|system"
)


def report_unsupported(script: Script, call: TrainerCall) -> None:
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
    if any(map(only_stops_epochs, running_callbacks(trainer))):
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
    report_saving_callbacks(script, trainer)


def only_stops_epochs(callback: object) -> bool:
    """Guesses from the names in its methods. A step finds the remaining cases when they occur."""
    names = names_in_events(callback)
    return any("should_epoch_stop" in used and "should_training_stop" not in used for used in names)


def names_in_events(callback: object) -> list[tuple[str, ...]]:
    """The attributes and globals that each of the callback's methods for training uses."""
    methods = [getattr(callback, event) for event in training_events(callback)]
    return [method.__code__.co_names for method in methods if hasattr(method, "__code__")]


def reads_world_size(callback: object) -> bool:
    """False if it calls `get_world_size`, whose result it may store as `self.world_size`."""
    names = set(itertools.chain(*names_in_events(callback)))
    return "world_size" in names and "get_world_size" not in names


def refuse_world_size_in_callbacks(script: Script, trainer: Any, devices: int) -> None:
    readers = list(filter(reads_world_size, running_callbacks(trainer)))
    script.refuse_all(
        "world_size",
        f"the job trains like {devices} devices, but args.world_size is 1 in",
        class_names(readers),
        "use torch.distributed.get_world_size() there",
    )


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


def report_saving_callbacks(script: Script, trainer: Any) -> None:
    savers = [
        callback
        for callback in running_callbacks(trainer)
        if "on_save" in training_events(callback)
    ]
    problem = "Convoy saves the checkpoints during training, so on_save() gets an empty folder in"
    readers = [callback for callback in savers if may_read_checkpoint(callback)]
    script.refuse_all(
        "on_save",
        problem,
        class_names(readers),
        "use the checkpoints after train() has returned, which writes those that the job has kept",
    )
    others = [callback for callback in savers if callback not in readers]
    script.warn_of(problem, class_names(others), code=Code.IGNORED_CODE)


def may_read_checkpoint(callback: Any) -> bool:
    """Guesses from the names in `on_save`, and in the callback's methods that it calls."""

    def names_in(method: str) -> tuple[str, ...]:
        code = getattr(getattr(type(callback), method, None), "__code__", None)
        return code.co_names if code else ()

    own_names = names_in("on_save")
    names = itertools.chain(own_names, *map(names_in, own_names))
    return any(map(READING_NAME.fullmatch, names))

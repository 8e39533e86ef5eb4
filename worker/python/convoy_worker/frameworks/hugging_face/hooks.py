"""Finds the *hooks* of a Hugging Face `Trainer`: its callbacks and its overridden methods."""

from collections.abc import Iterable
from typing import Any

import transformers

from convoy_worker.script.takeover import is_tracker

# Callbacks that show the progress or save checkpoints, which Convoy does itself.
REPLACED_CALLBACKS = {
    "JITCheckpointCallback",
    "NotebookProgressCallback",
    "PrinterCallback",
    "ProgressCallback",
}
# The events of callbacks that occur outside training.
OTHER_EVENTS = ("on_init_end", "on_predict", "on_push_begin")


def is_replaced(callback: object) -> bool:
    """Whether Convoy's own features take the place of this callback during training."""
    classes = {kind.__name__ for kind in type(callback).__mro__}
    return is_tracker(callback) or not REPLACED_CALLBACKS.isdisjoint(classes)


def running_callbacks(trainer: Any) -> list[Any]:
    """The callbacks that run in the job's steps."""
    callbacks = trainer.callback_handler.callbacks
    return [callback for callback in callbacks if not is_replaced(callback)]


def training_events(callback: object) -> list[str]:
    """The events of training that this callback handles."""
    base = transformers.TrainerCallback
    events = [name for name in vars(base) if name.startswith("on_") and name not in OTHER_EVENTS]
    return overridden_in(callback, base, events)


def overridden_methods(trainer: Any, names: Iterable[str]) -> list[str]:
    """Those of `names` that the script has replaced."""
    is_seq2seq = isinstance(trainer, transformers.Seq2SeqTrainer)
    base = transformers.Seq2SeqTrainer if is_seq2seq else transformers.Trainer
    return overridden_in(trainer, base, names)


def overridden_in(value: object, base: type, names: Iterable[str]) -> list[str]:
    return [
        name
        for name in names
        if name in vars(value) or getattr(type(value), name, None) is not getattr(base, name, None)
    ]

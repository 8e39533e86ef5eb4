"""Describes the state of a rank that runs a Hugging Face `Trainer`. The rest of the script uses the
same description to load a checkpoint into its own Trainer.
"""

import json
from typing import Any

import torch
from torch import Tensor

from convoy_worker.frameworks.callback_state import CallbackState
from convoy_worker.frameworks.copying import TrainerCopier
from convoy_worker.frameworks.hugging_face.hooks import running_callbacks
from convoy_worker.script.script import Script
from convoy_worker.tensors.packing import from_text, to_text

# The history is saved after every step, so this limit keeps the cost of a step from growing.
MAX_HISTORY_ENTRIES = 2000
NO_TEXT = torch.empty(0, dtype=torch.uint8, device="cpu")
# `Record` saves the history. The others are set anew in each step, or depend on the process.
IGNORED_ATTRIBUTES = [
    "state.log_history",
    "args.distributed_state",
    "trainer.callback_handler.eval_dataloader",
    "trainer.gather_function",
]


def copier_for(script: Script | None, trainer: Any) -> TrainerCopier:
    originals = {"trainer": trainer, "model": trainer.model}
    # A dataset may be a plain list.
    data = [trainer.train_dataset, trainer.eval_dataset, trainer.data_collator]
    return TrainerCopier(script, originals, shared=[trainer.args.distributed_state, *data])


def state_of(copier: TrainerCopier, trainer: Any) -> dict[str, Any]:
    """Call this right after the Trainer's `on_train_begin`."""
    parts = {"state": trainer.state, "control": trainer.control, "args": trainer.args}
    return {
        "model": trainer.model,
        # Accelerate's wrapper has no state of its own.
        "optimizers": [trainer.optimizer.optimizer],
        "schedulers": [trainer.lr_scheduler],
        "callbacks": CallbackState(
            copier, trainer, running_callbacks(trainer), parts=parts, ignored=IGNORED_ATTRIBUTES
        ),
        "record": Record(trainer),
    }


class Record:
    """What the loop remembers between steps, besides the Trainer's attributes."""

    def __init__(self, trainer: Any) -> None:
        self.trainer = trainer
        # The Trainer's step at the start of the job.
        self.first_step: int = trainer.state.global_step
        # The metrics of the latest step, if it has evaluated.
        self.metrics: dict[str, float] | None = None
        self.has_evaluated = False
        # The latest epoch for which `on_epoch_begin` has run.
        self.started_epoch: int | None = None
        # The job's first steps, if the history lacks them; see `migrations`.
        self.imitated_steps = 0
        # A copy of `log_history`, and the same with one line of JSON for each entry.
        self.history: list[Any] = []
        self.encoded_history = NO_TEXT

    def state_dict(self) -> dict[str, Any]:
        self.encode_history()
        return {
            "first_step": self.first_step,
            "metrics": self.metrics,
            "has_evaluated": self.has_evaluated,
            "started_epoch": self.started_epoch,
            "imitated_steps": self.imitated_steps,
            "history": self.encoded_history,
        }

    def load_state_dict(self, state: dict[str, Any]) -> None:
        self.first_step = state["first_step"]
        self.metrics = state["metrics"]
        self.has_evaluated = state["has_evaluated"]
        self.started_epoch = state["started_epoch"]
        self.imitated_steps = state.get("imitated_steps", 0)
        self.replace_history(0, NO_TEXT, state["history"])

    def encode_history(self) -> None:
        """Encodes only the new entries, unless the earlier ones have changed."""
        history = thinned(self.trainer.state.log_history)
        count = len(self.history)
        if history[:count] != self.history:
            self.replace_history(0, NO_TEXT, to_lines(history))
        elif len(history) > count:
            self.replace_history(count, self.encoded_history, to_lines(history[count:]))

    def replace_history(self, start: int, earlier_lines: Tensor, lines: Tensor) -> None:
        """Even a running rank takes its entries from the JSON, and so equals a restored one."""
        self.encoded_history = torch.cat([earlier_lines, lines])
        self.history[start:] = map(json.loads, to_text(lines).splitlines())
        self.trainer.state.log_history[start:] = map(dict, self.history[start:])


def to_lines(entries: list[dict[str, Any]]) -> Tensor:
    text = "".join(json.dumps(entry, default=to_plain) + "\n" for entry in entries)
    return from_text(text) if text else NO_TEXT


def thinned(history: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Drops every second entry from the older part of a long history. Evaluations go last."""
    while len(history) > MAX_HISTORY_ENTRIES:
        older = range(len(history) - MAX_HISTORY_ENTRIES // 4)
        candidates = [index for index in older if not is_evaluation(history[index])]
        if len(candidates) < len(older) // 4:
            candidates = list(older)
        dropped = set(candidates[1::2])
        history = [entry for index, entry in enumerate(history) if index not in dropped]
    return history


def is_evaluation(entry: dict[str, Any]) -> bool:
    return any(str(name).startswith("eval_") for name in entry)


def to_plain(value: Any) -> Any:
    """Converts a logged tensor or array. Other objects are listed by their type."""
    return value.tolist() if hasattr(value, "tolist") else type(value).__name__

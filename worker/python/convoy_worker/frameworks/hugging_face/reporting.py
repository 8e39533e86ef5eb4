"""Connects the logs, evaluations and checkpoints of a rank's Hugging Face `Trainer` to Convoy's.

The methods here replace those of one Trainer object, which is the rank's own copy.
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import transformers

from convoy_worker.frameworks.hugging_face.hooks import training_events
from convoy_worker.frameworks.hugging_face.outputs import is_number
from convoy_worker.frameworks.hugging_face.recipe import metric_name
from convoy_worker.frameworks.hugging_face.split_evaluation import SplitEvaluation
from convoy_worker.patches import hugging_face as patches
from convoy_worker.patches import replacing
from convoy_worker.script.hooks import COUNTED_SAMPLES
from convoy_worker.script.script import Script

# The endings of the logged names whose values depend on the clock.
TIMINGS = ("_runtime", "_per_second", "_model_preparation_time")
# The Trainer adds these to whatever it logs.
COUNTERS = ("epoch", "num_input_tokens_seen")
# The folder in `output_dir` that `on_save` gets as its `output_dir`.
SAVING_FOLDER = "during-training"


class Reporter:
    def __init__(self, script: Script, trainer: Any, evaluation: SplitEvaluation) -> None:
        self.script = script
        self.evaluation = evaluation
        self.trainer = trainer
        # What the current step has logged, and the result of its latest evaluation.
        self.logged: dict[str, Any] = {}
        self.metrics: dict[str, Any] | None = None
        handler = trainer.callback_handler
        self.original_log = patches.replace_in(trainer, patches.LOG, self.log)
        self.original_evaluate = patches.replace_in(trainer, patches.EVALUATION, self.evaluate)
        self.original_call_event = patches.replace_in(handler, patches.EVENTS, self.call_event)
        patches.replace_in(trainer, patches.CHECKPOINT, self.save_checkpoint)

    def begin_step(self) -> None:
        self.logged = {}
        self.metrics = None

    def log(self, logs: dict[str, Any], *arguments: Any, **options: Any) -> Any:
        clear_timings(logs)
        return self.original_log(logs, *arguments, **options)

    def evaluate(self, *arguments: Any, **options: Any) -> Any:
        """Only the loop calls `_evaluate`. A callback's own evaluation counts as logged values."""
        self.evaluation.samples = 0
        self.metrics = self.original_evaluate(*arguments, **options)
        return self.metrics

    def save_checkpoint(self, *_arguments: Any, **_options: Any) -> None:
        self.trainer.store_flos()

    def call_event(self, event: str, *arguments: Any, **options: Any) -> Any:
        if event == "on_prediction_step":
            self.script.note_validation_batch()
        if event == "on_log":
            # `Trainer.log` may have added the speed.
            clear_timings(options["logs"])
            for entry in self.trainer.state.log_history[-1:]:
                clear_timings(entry)
        saving = self.saving_elsewhere() if event == "on_save" else contextlib.nullcontext()
        with saving, replacing(self.evaluation, is_in_callback=True):
            control = self.original_call_event(event, *arguments, **options)
        if event == "on_log":
            self.logged.update(options["logs"])
        return control

    @contextlib.contextmanager
    def saving_elsewhere(self) -> Iterator[None]:
        """A callback may write into the checkpoint's folder. If that were in `output_dir`, a script
        that starts on a new worker might try to resume from it.
        """
        trainer = self.trainer
        folder = Path(trainer.args.output_dir, SAVING_FOLDER)
        callbacks = trainer.callback_handler.callbacks
        if any("on_save" in training_events(callback) for callback in callbacks):
            prefix = transformers.trainer_utils.PREFIX_CHECKPOINT_DIR
            checkpoint = folder / f"{prefix}-{trainer.state.global_step}"
            checkpoint.mkdir(parents=True, exist_ok=True)
        with replacing(trainer.args, output_dir=str(folder)):
            yield

    def step_metrics(self) -> dict[str, float] | None:
        if self.metrics is None:
            return None
        metrics = {metric_name(name): float(value) for name, value in results(self.metrics).items()}
        if self.script.has_uncounted_validation:
            metrics[COUNTED_SAMPLES] = self.evaluation.samples
        return metrics

    def step_values(self, ends_epoch: bool) -> dict[str, Any]:
        """The values for Convoy's training curves, without the metrics that it records anyway."""
        recorded = self.metrics if ends_epoch and self.metrics else {}
        return {name: value for name, value in results(self.logged).items() if name not in recorded}


def clear_timings(logs: dict[str, Any]) -> None:
    """Keeps the names, which a callback may look up."""
    for name in logs:
        if str(name).endswith(TIMINGS):
            logs[name] = 0.0


def results(logs: dict[str, Any]) -> dict[str, Any]:
    return {
        name: value
        for name, value in logs.items()
        if is_number(value) and name not in COUNTERS and not str(name).endswith(TIMINGS)
    }

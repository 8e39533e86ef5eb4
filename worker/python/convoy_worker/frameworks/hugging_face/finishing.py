"""Lets `Trainer.train()` return the result of a finished job, in the rest of the script.

The Trainer's own loop runs with no epochs. Between its beginning and its end, each of the job's
kept checkpoints is loaded, and saved if the Trainer would have saved it.
"""

import math
from collections.abc import Callable
from typing import Any

import torch
import transformers

from convoy_worker.frameworks.hugging_face import migrations
from convoy_worker.frameworks.hugging_face.hooks import running_callbacks
from convoy_worker.frameworks.hugging_face.trainer_state import copier_for, state_of
from convoy_worker.frameworks.job_result import Checkpoint, JobResult, warn
from convoy_worker.patches import finishing as patches
from convoy_worker.patches import replacing
from convoy_worker.script.takeover import TrainerCall, is_tracker

# An entry of `TrainerState.log_history`.
Entry = dict[str, Any]


def finish_train(call: TrainerCall, original: Callable[..., Any], result: JobResult) -> Any:
    trainer = call.trainer
    arguments = dict(call.arguments)
    if not result.has_real_loop:
        # The job started from no checkpoint, so the script has found one that was written later.
        arguments["resume_from_checkpoint"] = None
    replay = Replay(trainer, result, arguments.get("ignore_keys_for_eval"))
    evaluates_first = trainer.args.eval_on_start
    try:
        with (
            patches.on_instance(patches.HUGGING_FACE_LENGTH, trainer, replay.plan_no_epochs),
            patches.on_instance(
                patches.HUGGING_FACE_BEGINNING, trainer.callback_handler, replay.run
            ),
            patches.on_instance(patches.HUGGING_FACE_SUMMARY, trainer, replay.log_with_duration),
        ):
            output = original(trainer, **arguments)
    finally:
        trainer.args.eval_on_start = evaluates_first
    result.save_returned_weights(trainer.model)
    return output


class Replay:
    def __init__(self, trainer: Any, result: JobResult, ignored_keys: list[str] | None) -> None:
        self.trainer = trainer
        self.ignored_keys = ignored_keys
        self.result = result
        self.copier = copier_for(None, trainer) if result.has_real_loop else None
        if self.copier:
            self.copier.use_originals()
        # The Trainer's step at the start of the job, which may have resumed from a checkpoint.
        self.first_step = 0
        # Loading a state resets the Trainer's `best_model_checkpoint`, so it is also kept here.
        self.best_folder: str | None = None
        # Whether an earlier release has run the job's first steps; see `migrations`.
        self.has_imitated_steps = False

    def plan_no_epochs(self, plan: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        self.epochs, steps_per_pass, *others = plan(*arguments, **options)
        self.steps_per_pass: int = self.result.steps_per_pass or steps_per_pass
        if self.result.is_streamed and self.trainer.args.eval_strategy != "steps":
            self.steps_per_pass = self.result.steps_per_epoch
        return 0, steps_per_pass, *others

    def run(self, begin: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        """Replaces the event `on_train_begin`, and so returns the Trainer's `control`."""
        trainer = self.trainer
        trainer.state.num_train_epochs = self.epochs
        # The sum of the losses since the latest log, which a rank's state includes.
        trainer._tr_loss = torch.zeros((), device=trainer.args.device)
        trainer.control = begin(*arguments, **options)
        self.result.restore_files()
        self.replay_checkpoints()
        self.result.is_loaded = True
        self.warn_of_lost_best()
        self.send_history_to_trackers()
        # The loop would otherwise evaluate next. `finish_train` puts the value back.
        trainer.args.eval_on_start = False
        return trainer.control

    def replay_checkpoints(self) -> None:
        trainer = self.trainer
        rank_state = state_of(self.copier, trainer) if self.copier else {}
        for checkpoint in self.result.checkpoints:
            if checkpoint.has_loss_form():
                self.load_imitated(checkpoint)
            else:
                self.load(checkpoint, rank_state)
            self.save()
        # The script may now have found a later checkpoint than the job started from.
        trainer._initial_global_step = self.first_step
        trainer._total_loss_scalar += trainer._tr_loss.item()
        trainer._tr_loss.zero_()
        if self.has_imitated_steps:
            mean_loss = migrations.mean_loss(self.result.training)
            trainer._total_loss_scalar = mean_loss * self.result.steps

    def load(self, checkpoint: Checkpoint, rank_state: dict[str, Any]) -> None:
        trainer = self.trainer
        record = rank_state["record"]
        self.result.load_state(checkpoint, rank_state)
        self.first_step = record.first_step
        if self.first_step == 0:
            trainer.state.best_model_checkpoint = None
        self.follow_length_of_job()
        if record.imitated_steps:
            self.rebuild_history(record.imitated_steps)
        if trainer.state.global_step < self.first_step + checkpoint.step:
            self.pass_skipped_steps(checkpoint.step)

    def load_imitated(self, checkpoint: Checkpoint) -> None:
        state = self.trainer.state
        migrations.load_checkpoint(self.trainer, self.result, checkpoint)
        state.global_step = checkpoint.step
        state.epoch = checkpoint.step / self.steps_per_pass
        self.follow_length_of_job()
        self.rebuild_history(checkpoint.step)

    def rebuild_history(self, imitated_steps: int) -> None:
        history = self.trainer.state.log_history
        later = [entry for entry in history if entry["step"] > imitated_steps]
        earlier = migrations.rebuild_history(
            self.result, imitated_steps, self.steps_per_pass, self.control_after
        )
        history[:] = earlier + later
        self.has_imitated_steps = True

    def pass_skipped_steps(self, steps: int) -> None:
        """The job has skipped the last of its first `steps`. A later step has made up for that,
        unless there is none. Then this ends the Trainer's epoch, and evaluates if that is due.
        """
        trainer = self.trainer
        state = trainer.state
        state.global_step = self.first_step + steps
        state.epoch = state.global_step / self.steps_per_pass
        if steps < self.result.steps:
            return
        handler = trainer.callback_handler
        # The trackers get the whole history afterwards.
        with replacing(handler, callbacks=running_callbacks(trainer)):
            trainer.control = handler.on_epoch_end(trainer.args, state, trainer.control)
            is_due = self.control_after(state.global_step).should_evaluate
            if is_due or trainer.control.should_evaluate:
                trainer._evaluate(None, self.ignored_keys)

    def follow_length_of_job(self) -> None:
        """The spec may have another length than the script's arguments."""
        if not self.result.stopped_early:
            state = self.trainer.state
            state.max_steps = self.first_step + self.result.steps
            state.num_train_epochs = math.ceil(state.max_steps / self.steps_per_pass)

    def control_after(self, step: int) -> Any:
        """What the Trainer's arguments ask for after its step with this number."""
        own = self.trainer.state
        state = transformers.TrainerState(
            global_step=step,
            epoch=step / self.steps_per_pass,
            max_steps=own.max_steps,
            logging_steps=own.logging_steps,
            eval_steps=own.eval_steps,
            save_steps=own.save_steps,
        )
        flow = transformers.DefaultFlowCallback()
        control = flow.on_step_end(self.trainer.args, state, transformers.TrainerControl())
        if step % self.steps_per_pass == 0 or step == self.first_step + self.result.steps:
            control = flow.on_epoch_end(self.trainer.args, state, control)
        return control

    def save(self) -> None:
        """Updates the best metric, and saves the loaded checkpoint if the Trainer would have."""
        trainer = self.trainer
        state = trainer.state
        strategy = trainer.args.save_strategy
        state.best_model_checkpoint = self.best_folder or state.best_model_checkpoint
        best = self.best_of([entry for entry in state.log_history if not self.is_lost(entry)])
        if best:
            state.best_metric = best[self.best_name()]
            state.best_global_step = None if strategy == "no" else best["step"]
        is_best = best is not None and best["step"] == state.global_step
        saves_best = strategy == "best" or (
            strategy != "no" and trainer.args.load_best_model_at_end
        )
        if self.control_after(state.global_step).should_save or (is_best and saves_best):
            trainer._save_checkpoint(trainer.model_wrapped, None)
            trainer.control = trainer.callback_handler.on_save(trainer.args, state, trainer.control)
        self.best_folder = state.best_model_checkpoint

    def best_name(self) -> str:
        return "eval_" + (self.trainer.args.metric_for_best_model or "").removeprefix("eval_")

    def best_of(self, history: list[Entry]) -> Entry | None:
        """The first of the entries with the best metric, if any has that metric."""
        name = self.best_name()
        entries = [entry for entry in history if not math.isnan(entry.get(name, math.nan))]
        choose = max if self.trainer.args.greater_is_better else min
        return choose(entries, key=lambda entry: entry[name], default=None)

    def is_lost(self, entry: Entry) -> bool:
        """Whether the Trainer would save this entry's step, but the job has not kept it."""
        step = entry["step"] - self.first_step
        if step <= 0 or any(checkpoint.step == step for checkpoint in self.result.checkpoints):
            return False
        arguments = self.trainer.args
        needs_best = arguments.save_strategy == "best" or arguments.load_best_model_at_end
        return needs_best or self.control_after(entry["step"]).should_save

    def warn_of_lost_best(self) -> None:
        best = self.best_of(self.trainer.state.log_history)
        if best and self.is_lost(best):
            name = self.best_name().removeprefix("eval_")
            warn(
                f"step {best['step']} had the best {name}, but the job has not kept it. The "
                f"Trainer's best checkpoint is that of step {self.trainer.state.best_global_step}",
                f'before training, set training.best_by = "{name}" and checkpoints.keep_best = 1',
            )

    def send_history_to_trackers(self) -> None:
        """The other callbacks have received these entries during training."""
        trainer = self.trainer
        state = trainer.state
        trackers = list(filter(is_tracker, trainer.callback_handler.callbacks))
        last_step = state.global_step
        for entry in state.log_history:
            logs = dict(entry)
            state.global_step = logs.pop("step")
            for tracker in trackers:
                tracker.on_log(trainer.args, state, trainer.control, model=trainer.model, logs=logs)
        state.global_step = last_step

    def log_with_duration(
        self, log: Callable[..., None], logs: Entry, *rest: Any, **options: Any
    ) -> None:
        """The Trainer has timed only the loading. It returns the same dict that it logs."""
        seconds = self.result.training_seconds
        if "train_runtime" in logs and seconds:
            share = logs["train_runtime"] / seconds
            for name in logs:
                if name.endswith("_per_second"):
                    logs[name] = round(logs[name] * share, 3)
            logs["train_runtime"] = round(seconds, 4)
        log(logs, *rest, **options)

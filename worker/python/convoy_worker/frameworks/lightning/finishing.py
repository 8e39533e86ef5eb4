"""Lets `Trainer.fit()` return the result of a finished job, in the rest of the script.

The Trainer sets training up and ends it as usual. In between, each of the job's kept checkpoints is
loaded, and offered to the checkpoint callbacks. The loggers then get the job's history.

A *pass* is one of the Trainer's epochs.
"""

import math
from collections.abc import Callable
from typing import Any

import torch

from convoy_worker.frameworks.copying import TrainerCopier
from convoy_worker.frameworks.job_result import Checkpoint, JobResult, TrainedSteps, warn
from convoy_worker.frameworks.lightning import migrations
from convoy_worker.frameworks.lightning.callbacks import plain_stopper, runs_in_steps
from convoy_worker.frameworks.lightning.hooks import lightning_package
from convoy_worker.frameworks.lightning.names import LOSS_NAMES, metric_name
from convoy_worker.frameworks.lightning.options import devices_per_node, node_count
from convoy_worker.frameworks.lightning.rank_loaders import OneBatch
from convoy_worker.frameworks.lightning.state import LoopState, trainer_state
from convoy_worker.patches import finishing as patches
from convoy_worker.patches import replacing
from convoy_worker.script.takeover import TrainerCall

# The hooks in which a script may split its data at random.
DATA_HOOKS = ("setup", "train_dataloader", "val_dataloader")


def finish_fit(call: TrainerCall, original: Callable[..., Any], result: JobResult) -> None:
    arguments = dict(call.arguments)
    if not result.has_real_loop:
        # The job started from no checkpoint, so the script has found one that was written later.
        arguments["ckpt_path"] = None

    def with_generators_of_call(_name: str, call_hook: Callable[..., Any]) -> Callable[..., Any]:
        def seed_and_call(trainer: Any, hook_name: str, *rest: Any, **options: Any) -> Any:
            if hook_name in DATA_HOOKS:
                call.restore_generators()
            return call_hook(trainer, hook_name, *rest, **options)

        return seed_and_call

    with (
        patches.LIGHTNING_HOOKS.wrap(with_generators_of_call),
        patches.on_instance(patches.LIGHTNING_STAGE, call.trainer, Replay(call, result).run),
    ):
        original(call.trainer, **arguments)
    result.save_returned_weights(call.trainer.lightning_module)


class Replay:
    def __init__(self, call: TrainerCall, result: JobResult) -> None:
        self.call = call
        self.trainer = call.trainer
        self.result = result
        # The name under which the module logs the metric that Convoy calls "loss".
        self.loss_name = LOSS_NAMES[0]
        # None for a job that has ended under a release that imitated the Trainer.
        self.loop_state: LoopState | None = None

    def run(self, _run_stage: Callable[[], None]) -> None:
        """Replaces the sanity check and the training loop."""
        trainer = self.trainer
        loop = trainer.fit_loop
        self.find_loss_name(self.run_sanity_check())
        loop.setup_data()
        loop.reset()
        self.check_first_rate()
        loop.on_run_start()
        self.result.restore_files()
        state = self.describe_state() if self.result.has_real_loop else {}
        self.loop_state = state.get("loop")
        for checkpoint in self.result.checkpoints:
            if checkpoint.has_loss_form():
                self.load_loss_form(checkpoint)
            else:
                self.result.load_state(checkpoint, state)
            if checkpoint.step == self.result.steps:
                self.end_skipped_pass()
            self.offer_checkpoint(checkpoint.step)
        self.result.is_loaded = True
        self.find_loss_name(list(trainer.callback_metrics))
        for callback in self.model_checkpoints():
            self.warn_of_lost_best(callback)
        if self.result.has_patience:
            self.update_stopper()
        self.log_history()
        loop.restarting = False
        loop.on_run_end()

    def end_skipped_pass(self) -> None:
        """Validates and ends the final pass, if the job has skipped the step that would have."""
        loop = self.trainer.fit_loop
        epochs = loop.epoch_progress.current
        if epochs.processed == epochs.started:
            return
        loop.restarting = False
        loop.epoch_loop.batch_progress.is_last_batch = True
        loop.epoch_loop.update_lr_schedulers("epoch", update_plateau_schedulers=False)

        def add_to_history(metrics: dict[str, Any], step: object = None) -> None:
            for name, value in metrics.items():
                evaluation = self.result.evaluations.setdefault(self.result.steps, {})
                evaluation.setdefault(metric_name(name), float(value))

        # The checkpoint callbacks and the loggers get the result afterwards, as for any other step.
        running = list(filter(runs_in_steps, self.trainer.callbacks))
        with (
            replacing(self.trainer, val_check_batch=1, callbacks=running),
            replacing(self.trainer._logger_connector, log_metrics=add_to_history),
        ):
            loop.epoch_loop.on_advance_end(OneBatch(None, ends_epoch=False))
            loop.on_advance_end()

    def check_first_rate(self) -> None:
        """`Tuner.lr_find` has run again in this process, perhaps on another kind of device."""
        training = self.result.training
        if not (self.call.follows_tuner and training and training[0].step == 1):
            return
        own_rate = float(self.trainer.optimizers[0].param_groups[0]["lr"])
        if not math.isclose(own_rate, training[0].learning_rate, rel_tol=1e-4):
            warn(
                f"after lr_find(), the first learning rate is {own_rate:g} here, but was "
                f"{training[0].learning_rate:g} in the job. Saved hyperparameters have the former",
                "replace the call of lr_find() by its result",
            )

    def run_sanity_check(self) -> list[str]:
        """Returns the names that the validation has logged, if the Trainer has a sanity check."""
        names: list[str] = []

        def run_and_record(run: Callable[[], Any]) -> None:
            run()
            names.extend(self.trainer.callback_metrics)

        validation = self.trainer.fit_loop.epoch_loop.val_loop
        with patches.on_instance(patches.LIGHTNING_VALIDATION, validation, run_and_record):
            self.trainer._run_sanity_check()
        return names

    def find_loss_name(self, logged_names: list[str]) -> None:
        users = [*self.trainer.callbacks, *self.trainer.lr_scheduler_configs]
        monitors = [getattr(user, "monitor", None) for user in users]
        file_names = " ".join(callback.filename or "" for callback in self.model_checkpoints())
        in_file_names = [name for name in LOSS_NAMES if f"{{{name}" in file_names]
        for name in [*logged_names, *monitors, *in_file_names]:
            if isinstance(name, str) and metric_name(name) == "loss":
                self.loss_name = name
                return

    def model_checkpoints(self) -> list[Any]:
        kind = lightning_package(self.trainer.lightning_module).callbacks.ModelCheckpoint
        return [callback for callback in self.trainer.callbacks if isinstance(callback, kind)]

    def steps_per_pass(self) -> int:
        if self.result.steps_per_pass:
            return self.result.steps_per_pass
        if self.result.is_streamed and "val_check_interval" not in self.call.options:
            return self.result.steps_per_epoch
        devices = devices_per_node(self.call) * node_count(self.call)
        batches_per_step = self.trainer.accumulate_grad_batches * devices
        # A loader without a length has infinitely many batches.
        batches = min(self.trainer.num_training_batches, self.result.steps * batches_per_step)
        return math.ceil(batches / batches_per_step)

    def validation_metrics(self, step: int) -> dict[str, float]:
        """The results of the evaluation after `step`, under the module's own names."""
        metrics = self.result.evaluations.get(step, {})
        return {
            self.loss_name if name == "loss" else name: value for name, value in metrics.items()
        }

    def training_metrics(self, entry: TrainedSteps) -> dict[str, float]:
        """The values of these steps, with any prefix "train/" that Convoy has removed."""
        if not self.loop_state:
            return migrations.guess_names(entry.values, entry.loss, self.loss_name)
        names = self.loop_state.own_names
        reserved = {"loss": entry.loss, "learning_rate": entry.learning_rate}
        values = entry.values | {name: value for name, value in reserved.items() if name in names}
        return {names.get(name, name): value for name, value in values.items()}

    def describe_state(self) -> dict[str, Any]:
        trainer = self.trainer
        roots = {"trainer": trainer, "model": trainer.lightning_module}
        roots["datamodule"] = trainer.datamodule
        # Loading a state must not reset what the checkpoint callbacks have saved.
        copier = TrainerCopier(
            None, roots, shared=[*trainer.loggers, *trainer.checkpoint_callbacks]
        )
        copier.use_originals()
        return trainer_state(trainer, copier)

    def load_loss_form(self, checkpoint: Checkpoint) -> None:
        trainer = self.trainer
        migrations.load_result(trainer, self.result, checkpoint, self.steps_per_pass())
        earlier = [entry for entry in self.result.training if entry.step <= checkpoint.step]
        metrics = self.training_metrics(earlier[-1]) if earlier else {}
        metrics |= self.validation_metrics(checkpoint.step)
        tensors = {name: torch.tensor(float(value)) for name, value in metrics.items()}
        trainer.callback_metrics.update(tensors)
        trainer.logged_metrics.update(tensors)

    def offer_checkpoint(self, step: int) -> None:
        """Calls the checkpoint callbacks as the Trainer did in the loaded step."""
        trainer = self.trainer
        module = trainer.lightning_module
        epochs = trainer.fit_loop.epoch_progress
        ends_pass = epochs.current.completed == epochs.current.started
        # These hooks run before the pass counts as completed.
        for tracker in (epochs.total, epochs.current):
            tracker.completed -= ends_pass
        batch_index = trainer.fit_loop.epoch_loop.batch_progress.current.completed - 1
        for callback in self.model_checkpoints():
            # Any `train_time_interval` counts as over.
            callback._last_time_checked = -math.inf
            callback.on_train_batch_end(trainer, module, None, None, batch_index)
        for callback in trainer.checkpoint_callbacks:
            # The metric may not have been logged yet.
            if getattr(callback, "monitor", None) not in (None, *trainer.callback_metrics):
                continue
            if step in self.result.evaluations:
                callback.on_validation_end(trainer, module)
            if ends_pass:
                callback.on_train_epoch_end(trainer, module)
        if step == self.result.steps:
            for callback in self.model_checkpoints():
                self.replace_lost_file(callback)
        for tracker in (epochs.total, epochs.current):
            tracker.completed += ends_pass

    def replace_lost_file(self, callback: Any) -> None:
        """Saves the final state if the callback has only steps that the job has not kept."""
        trainer = self.trainer
        passes = trainer.current_epoch + 1
        # The latest step at which the callback would have saved.
        if callback._every_n_train_steps:
            due_step = trainer.global_step - trainer.global_step % callback._every_n_train_steps
        elif callback.every_n_epochs:
            due_step = trainer.global_step * (passes - passes % callback.every_n_epochs) // passes
        else:
            return
        if callback.monitor:
            is_lost = due_step > 0 and not callback.best_model_path
        else:
            is_lost = callback._last_global_step_saved < due_step
        if not is_lost or callback.monitor not in (None, *trainer.callback_metrics):
            return
        candidates = callback._monitor_candidates(trainer)
        callback._save_topk_checkpoint(trainer, candidates)
        callback._save_last_checkpoint(trainer, candidates)
        if callback._last_global_step_saved == trainer.global_step > due_step:
            warn(
                f"{type(callback).__name__} has saved the final step {trainer.global_step}, since "
                f"the job has no checkpoint of step {due_step}"
            )

    def warn_of_lost_best(self, callback: Any) -> None:
        if not callback.monitor or callback.best_model_score is None:
            return
        sign = 1 if callback.mode == "max" else -1
        scores = {}
        for step in self.result.evaluations:
            score = self.validation_metrics(step).get(callback.monitor, math.nan)
            if not math.isnan(score):
                scores[step] = sign * score
        # As in the callback, the first of equal scores is the best.
        best = max(scores, key=scores.__getitem__, default=None)
        if best and all(checkpoint.step != best for checkpoint in self.result.checkpoints):
            warn(
                f"step {best} had the best {callback.monitor}, but the job has not kept it. The "
                f"best kept checkpoint is {callback.best_model_path}",
                f'before training, set training.best_by = "{metric_name(callback.monitor)}" and '
                "checkpoints.keep_best = 1",
            )

    def update_stopper(self) -> None:
        """With `training.patience`, the job has stopped in its place. Scripts read its results."""
        stopper = plain_stopper(self.trainer)
        if stopper is None:
            return
        stopper.wait_count = 0
        stopper.best_score = torch.tensor(math.inf if stopper.mode == "min" else -math.inf)
        for step in self.result.evaluations:
            score = self.validation_metrics(step).get(stopper.monitor)
            if score is not None:
                stopper._evaluate_stopping_criteria(torch.tensor(score))
        if self.result.stopped_early:
            stopper.stopped_epoch = self.trainer.current_epoch - 1
            self.trainer.should_stop = True

    def log_history(self) -> None:
        trainer = self.trainer
        rows = [(step, self.validation_metrics(step)) for step in self.result.evaluations]
        if not self.result.has_real_loop:
            rows = migrations.rate_rows(trainer, self.result, self.steps_per_pass()) + rows
        rows = sorted(self.training_rows() + rows, key=lambda row: row[0])
        # The job may have continued from a `ckpt_path`.
        first_step = trainer.fit_loop.epoch_loop._batches_that_stepped - self.result.steps
        for logger in trainer.loggers:
            for step, metrics in rows:
                # Lightning counts steps and epochs from 0.
                index = max(first_step, 0) + step - 1
                logger.log_metrics(metrics | {"epoch": index // self.steps_per_pass()}, step=index)
            logger.save()

    def training_rows(self) -> list[tuple[int, dict[str, float]]]:
        """The training metrics that the Trainer would have logged, with their steps."""
        entries = self.result.training
        rows = []
        last_logged = 0
        # The first step is compared with the second.
        previous = self.training_metrics(entries[1]) if len(entries) > 1 else {}
        for entry in entries:
            metrics = self.training_metrics(entry)
            if 0 < self.trainer.log_every_n_steps <= entry.step - last_logged:
                last_logged = entry.step
                rows.append((entry.step, metrics))
            elif metrics.keys() - previous.keys():
                # Values that not every step has, such as an epoch's means, are always logged.
                rare = {name: value for name, value in metrics.items() if name not in previous}
                rows.append((entry.step, rare))
            previous = metrics
        return [(step, metrics) for step, metrics in rows if metrics]

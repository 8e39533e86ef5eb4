"""Runs one optimizer step of a Hugging Face `Trainer` on a rank, as the Trainer's own loop does.

The library has no method for one step: older versions write it out within the method that runs the
whole training, and keep its position in local variables, which a recovery can't restore. So this
module calls the same methods and events in the same order, and tests compare it with that loop.
The Trainer and its callbacks see one process, as under `python train.py`.

**Invariant:** the ranks differ only within `accumulate`, where each has its own batches. All else
happens on every rank, with the same gradients, random numbers, logged loss and `control`.
"""

import inspect
import sys
import time
from typing import Any

import torch
import transformers
from torch import Tensor, nn

from convoy_worker.distributed.exchanges import AllReduce
from convoy_worker.distributed.gradient_average import GradientAverage, finish_averages
from convoy_worker.distributed.module_broadcasts import broadcast_buffers
from convoy_worker.distributed.rank import Rank
from convoy_worker.frameworks.batches import batches_per_pass
from convoy_worker.frameworks.hugging_face.missing_loss import explaining_missing_loss
from convoy_worker.frameworks.hugging_face.recipe import Schedule, evaluates
from convoy_worker.frameworks.hugging_face.reporting import Reporter
from convoy_worker.frameworks.hugging_face.split_evaluation import SplitEvaluation
from convoy_worker.frameworks.hugging_face.trainer_state import Record
from convoy_worker.frameworks.hugging_face.unsupported import EPOCH_STOP_CHANGE
from convoy_worker.frameworks.step_log import StepLog
from convoy_worker.patches import hugging_face as patches
from convoy_worker.patches import replacing
from convoy_worker.ranks.libraries.accelerate import showing_ranks
from convoy_worker.script import hook_files
from convoy_worker.script.script import Script
from convoy_worker.script.seeding import Seeder
from convoy_worker.training.progress import Progress

REQUESTS = ("should_log", "should_evaluate", "should_save")
FLAGS = (*REQUESTS, "should_epoch_stop", "should_training_stop")
# The schedulers that the Trainer steps after evaluations instead.
METRIC_SCHEDULERS = {"GreedyLR", "ReduceLROnPlateau"}
# Whether this version logs the learning rate that a step has used, instead of the next one.
LOGS_USED_RATE = (
    "learning_rate" in inspect.signature(transformers.Trainer._maybe_log_save_evaluate).parameters
)


class Loop:
    # Set once the rank's state is complete.
    record: Record

    def __init__(
        self,
        script: Script,
        trainer: Any,
        schedule: Schedule,
        seeder: Seeder,
        call_arguments: dict[str, Any],
    ) -> None:
        """`trainer` is about to call `on_train_begin`."""
        self.script = script
        self.trainer = trainer
        self.seeder = seeder
        self.first_step = schedule.first_step
        self.ignored_keys = call_arguments.get("ignore_keys_for_eval")
        # The number of ranks that share the batches which one device would accumulate.
        self.spread = trainer.args.gradient_accumulation_steps / schedule.batches_per_shard
        self.steps_per_pass, self.batches_per_pass = length_of_pass(script, trainer, schedule)
        self.evaluates_by_spec = has_moved_evaluations(script, trainer, schedule)
        self.evaluation = SplitEvaluation(script, trainer, seeder)
        self.reporter = Reporter(script, trainer, self.evaluation)
        # A callback may return another object, but only this one is saved.
        self.control = trainer.control
        self.gather_function = trainer.gather_function
        self.eval_loader: Any = None
        # The values of the current step.
        self.grad_norm: Any = None
        self.learning_rate: float | None = None

    def begin_training(self) -> None:
        trainer = self.trainer
        # Older versions keep the sum of the losses since the latest log in a local variable.
        trainer._tr_loss = torch.zeros((), device=trainer.args.device)
        trainer.state.num_train_epochs = -(-trainer.state.max_steps // self.steps_per_pass)
        if self.evaluates_by_spec:
            trainer.args.eval_strategy = transformers.IntervalStrategy.STEPS
            # This keeps the Trainer from asking for evaluations.
            trainer.args.eval_delay = sys.maxsize
        self.send("on_train_begin")
        self.keep_control()
        # This takes the place of DDP, whose wrapper would hide the attributes of the model.
        self.average = GradientAverage(trainer.model, overlaps=False)

    def step(self, batches: list[Any], progress: Progress) -> dict[str, Any]:
        """Returns the loss and the logged values."""
        log = StepLog(self.script, self.trainer)
        with log.recording():
            values = self.advance(batches, progress)
        return log.values | values

    def advance(self, batches: list[Any], progress: Progress) -> dict[str, Any]:
        trainer = self.trainer
        step = self.first_step + progress.step
        self.begin_step(step)
        loss = self.accumulate(batches, step)
        self.seeder.seed("update", step)
        self.update()
        self.set_position(step + 1)
        self.send("on_step_end")
        if self.evaluates_by_spec and progress.ends_epoch:
            trainer.control.should_evaluate = True
        if self.script.is_trial:
            # The trial has skipped the earlier steps, whose logs a callback may look for.
            trainer.control.should_log = True
        self.follow_control(step)
        if (step + 1) % self.steps_per_pass == 0 or trainer.control.should_training_stop:
            self.end_epoch()
            self.follow_control(step)
        elif trainer.control.should_epoch_stop:
            self.script.refuse_unless_accepted("should_epoch_stop", EPOCH_STOP_CHANGE)
        self.end_step()
        return self.reporter.step_values(progress.ends_epoch) | {"loss": loss}

    def end_step(self) -> None:
        """Puts the step's results into the saved state."""
        self.keep_control()
        self.record.metrics = self.reporter.step_metrics()
        self.record.has_evaluated |= self.trainer.callback_handler.eval_dataloader is not None

    def stops_early(self) -> bool:
        state = self.trainer.state
        return bool(self.control.should_training_stop and state.global_step < state.max_steps)

    def begin_step(self, step: int) -> None:
        trainer = self.trainer
        self.seeder.seed("callbacks", step)
        self.reporter.begin_step()
        self.reset_evaluation()
        # A fork may continue a job that has stopped.
        self.control.should_training_stop = False
        epoch = step // self.steps_per_pass
        is_within_epoch = (trainer.state.epoch or 0) % 1 != 0
        if self.script.batch_changes.all:
            # The state may count the steps of a parent job with other batches.
            trainer._globalstep_last_logged += step - trainer.state.global_step
        if self.record.started_epoch == epoch - 1 and is_within_epoch:
            self.end_skipped_epoch(epoch * self.steps_per_pass)
        # Convoy may have skipped a step.
        self.set_position(step)
        if self.record.started_epoch is None and trainer.args.eval_on_start:
            trainer._evaluate(None, self.ignored_keys, skip_scheduler=True)
            # These are not the metrics of the step's result.
            self.reporter.metrics = None
        if self.record.started_epoch != epoch:
            self.record.started_epoch = epoch
            self.send("on_epoch_begin")

    def end_epoch(self) -> None:
        with hook_files.discarding_if(Rank.current.index > 0):
            self.send("on_epoch_end")

    def end_skipped_epoch(self, steps: int) -> None:
        """Ends the previous epoch, whose last step Convoy has skipped."""
        self.grad_norm = self.learning_rate = None
        self.set_position(steps)
        self.end_epoch()
        self.follow_control(steps - 1)
        self.reporter.begin_step()

    def reset_evaluation(self) -> None:
        """Gives a rank that has evaluated the same unsaved objects as a restored one."""
        trainer = self.trainer
        trainer.gather_function = self.gather_function
        if self.record.has_evaluated and self.eval_loader is None:
            self.eval_loader = last_eval_loader(trainer)
        has_loader = self.record.has_evaluated
        trainer.callback_handler.eval_dataloader = self.eval_loader if has_loader else None

    def set_position(self, steps: int) -> None:
        epoch, steps_in_epoch = divmod(steps, self.steps_per_pass)
        batches = steps_in_epoch * self.trainer.args.gradient_accumulation_steps
        self.trainer.state.global_step = steps
        self.trainer.state.epoch = epoch + batches / self.batches_per_pass

    def accumulate(self, batches: list[Any], step: int) -> Tensor:
        """Leaves the mean gradients of all ranks in the model. Returns this rank's loss."""
        trainer = self.trainer
        model = trainer.model_wrapped
        batches, items = trainer.get_batch_samples(iter(batches), len(batches), trainer.args.device)
        if items is not None:
            # The ranks' losses are averaged, so each is divided by the mean of their counts.
            items = mean_over_ranks("num_items_in_batch", items)
        trainer.current_gradient_accumulation_steps = len(batches)
        if self.spread > 1:
            # The Trainer must weigh each batch as if it had them all.
            trainer.current_gradient_accumulation_steps *= self.spread
            items = None if items is None else items * self.spread
        trainer.accelerator.sync_gradients = len(batches) == 1
        self.send("on_step_begin")
        self.seeder.seed("shard", step, Rank.current.index)
        losses = []
        for number, inputs in enumerate(batches, start=1):
            is_last = number == len(batches)
            trainer.accelerator.sync_gradients = is_last
            with showing_ranks(), explaining_missing_loss(trainer, inputs):
                loss = trainer.training_step(model, inputs, items).detach()
            losses.append(loss * self.spread)
            trainer._tr_loss += losses[-1].reshape(())
            # `agree` averages this over the ranks.
            trainer.current_flos += float(trainer.floating_point_ops(inputs)) * Rank.world.size
            self.count_tokens(inputs)
            if not is_last:
                self.send("on_substep_end")
        if self.spread > 1:
            # The Trainer would add up these batches, whereas the ranks take their mean.
            scale_gradients(trainer.model, self.spread)
        if Rank.world.size > 1:
            self.synchronize(trainer.model)
        return torch.stack(losses).sum()

    def count_tokens(self, inputs: Any) -> None:
        trainer = self.trainer
        if trainer.args.include_num_input_tokens_seen in (False, "no"):
            return
        name = getattr(trainer.model, "main_input_name", "input_ids")
        with showing_ranks():
            if hasattr(trainer, "_track_num_input_tokens"):
                trainer._track_num_input_tokens(inputs)
            elif name in inputs:
                count = torch.tensor(inputs[name].numel(), device=trainer.args.device)
                trainer.state.num_input_tokens_seen += int(trainer.accelerator.gather(count).sum())

    def synchronize(self, model: nn.Module) -> None:
        """Averages only now, since a `training_step` may make any number of backward passes."""
        self.average.arm()
        self.average.begin_pass()
        finish_averages(Rank.current)
        if self.trainer.args.ddp_broadcast_buffers is not False:
            broadcast_buffers(model, ignored=())

    def update(self) -> None:
        trainer = self.trainer
        self.grad_norm = clip_gradients(trainer)
        self.send("on_pre_optimizer_step")
        trainer.optimizer.step()
        self.send("on_optimizer_step")
        self.learning_rate = trainer._get_learning_rate()
        classes = {kind.__name__ for kind in type(trainer.lr_scheduler).__mro__}
        was_skipped = trainer.accelerator.optimizer_step_was_skipped
        if METRIC_SCHEDULERS.isdisjoint(classes) and not was_skipped:
            trainer.lr_scheduler.step()
        trainer.model_wrapped.zero_grad()

    def follow_control(self, step: int) -> None:
        """Logs, evaluates and saves, as far as the callbacks have asked for it."""
        trainer = self.trainer
        self.agree()
        has_requests = any(getattr(trainer.control, name) for name in REQUESTS)
        trial = None
        # `Reporter` clears the speeds. The Trainer omits them only if no time has passed.
        start_time = time.time() - 1
        with hook_files.discarding_if(has_requests and Rank.current.index > 0):
            trainer._maybe_log_save_evaluate(
                trainer._tr_loss,
                self.grad_norm,
                trainer.model_wrapped,
                trial,
                step // self.steps_per_pass,
                self.ignored_keys,
                start_time,
                **({"learning_rate": self.learning_rate} if LOGS_USED_RATE else {}),
            )
        if has_requests:
            self.agree()

    def agree(self) -> None:
        """Averages the Trainer's running sums, and sets each flag that any rank has set. A callback
        may set one only on the first rank, or by the clock.
        """
        if Rank.world.size == 1:
            return
        trainer = self.trainer
        own = [trainer._tr_loss.item(), trainer.current_flos]
        own += [float(getattr(trainer.control, name)) for name in FLAGS]
        means = mean_over_ranks("the Trainer's control", torch.tensor(own, dtype=torch.float64))
        loss, trainer.current_flos, *flags = means.tolist()
        trainer._tr_loss.fill_(loss)
        for name, flag in zip(FLAGS, flags, strict=True):
            setattr(trainer.control, name, flag > 0)

    def send(self, event: str) -> None:
        trainer = self.trainer
        handle = getattr(trainer.callback_handler, event)
        trainer.control = handle(trainer.args, trainer.state, trainer.control)

    def keep_control(self) -> None:
        vars(self.control).update(vars(self.trainer.control))
        self.trainer.control = self.control

    def sample_metrics(self) -> dict[str, float]:
        """Evaluates a rank that is then discarded."""
        trainer = self.trainer
        self.evaluation.is_sample = True
        self.reporter.begin_step()
        # Code that keeps the best model must not overwrite it with this one.
        patches.replace_in(trainer, patches.MODEL_SAVING, lambda *_arguments, **_options: None)
        with replacing(trainer.callback_handler, callbacks=[]):
            trainer._evaluate(None, self.ignored_keys, skip_scheduler=True)
        metrics = self.reporter.step_metrics() or {}
        if self.script.training.get("best_by") in (None, *metrics):
            return metrics
        # A callback may add that metric.
        trainer._evaluate(None, self.ignored_keys, skip_scheduler=True)
        return self.reporter.step_metrics() or {}


def length_of_pass(script: Script, trainer: Any, schedule: Schedule) -> tuple[int, float]:
    """The steps and the batches of one of the Trainer's epochs."""
    accumulation = trainer.args.gradient_accumulation_steps
    has_own_batch = script.training["global_batch"] == schedule.batch_size * accumulation
    has_own_pass = "steps" in script.training or script.steps_per_pass == schedule.steps_per_pass
    if has_own_batch and has_own_pass:
        return schedule.steps_per_pass, schedule.batches_per_pass
    spread = accumulation / schedule.batches_per_shard
    return script.steps_per_pass, batches_per_pass(script, schedule.batches_per_shard) * spread


def has_moved_evaluations(script: Script, trainer: Any, schedule: Schedule) -> bool:
    """Whether the spec asks for evaluations at other steps than the Trainer does."""
    if not evaluates(trainer):
        return False
    steps_per_pass, _ = length_of_pass(script, trainer, schedule)
    interval = schedule.evaluation_interval or steps_per_pass
    return interval != script.provided["steps_per_epoch"] or schedule.first_step % interval != 0


def last_eval_loader(trainer: Any) -> Any:
    if trainer.eval_dataset is None:
        return None
    if isinstance(trainer.eval_dataset, dict):
        return trainer.get_eval_dataloader(list(trainer.eval_dataset)[-1])
    return trainer.get_eval_dataloader()


def clip_gradients(trainer: Any) -> Any:
    """Returns the norm of the gradients. Older versions know it only if they clip."""
    model = trainer.model_wrapped
    max_norm = trainer.args.max_grad_norm
    clips = max_norm is not None and max_norm > 0
    if hasattr(trainer, "_get_grad_norm"):
        norm = trainer._clip_grad_norm(model) if clips else None
        return trainer._get_grad_norm(model, grad_norm=norm)
    return trainer.accelerator.clip_grad_norm_(model.parameters(), max_norm) if clips else None


def scale_gradients(model: nn.Module, factor: float) -> None:
    for parameter in model.parameters():
        if parameter.grad is not None:
            parameter.grad.mul_(factor)


def mean_over_ranks(name: str, value: Any) -> Any:
    if Rank.world.size == 1:
        return value
    tensor = torch.as_tensor(value)
    call = AllReduce(name, tensor if tensor.is_floating_point() else tensor.float(), "AVG")
    call.is_from_script = False
    return call.send().clone()

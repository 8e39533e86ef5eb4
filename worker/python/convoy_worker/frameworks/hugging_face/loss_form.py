"""Runs the script of a Hugging Face `Trainer` in the "loss" form.

The Trainer's own training loop never runs. Instead, this module builds the functions that Convoy
expects from a script, such as `model()` and `loss()`, out of the Trainer's methods.

Convoy calls `loss` once for each *data shard* (micro-batch) of a step, and runs the backward pass
and the optimizer itself.
"""

import math
from collections.abc import Callable, Mapping
from types import MethodType
from typing import Any

import torch
import transformers
from accelerate.utils import convert_outputs_to_fp32
from transformers.trainer_pt_utils import EvalLoopContainer

from convoy_worker import patches
from convoy_worker.data.pipelines.reading import is_streamed
from convoy_worker.frameworks import streams
from convoy_worker.frameworks.hugging_face.forms import STEP_CURE, require_step_form
from convoy_worker.frameworks.hugging_face.missing_loss import explaining_missing_loss
from convoy_worker.frameworks.hugging_face.outputs import copy_to_host, is_number
from convoy_worker.frameworks.hugging_face.recipe import evaluates, metric_name
from convoy_worker.frameworks.recipe import Recipe
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.needed_keys import need
from convoy_worker.script.script import Script
from convoy_worker.script.takeover import TrainerCall
from convoy_worker.script.trackers import Receiver
from convoy_worker.state.schedules import follows_metric
from convoy_worker.training.evaluation import BatchOutputs
from convoy_worker.training.replica import AUTOCAST_TYPES

# The value with which the Trainer pads outputs when it concatenates batches.
PADDING = -100


def adapt(script: Script, call: TrainerCall, train_loader: Any) -> None:
    trainer = call.trainer
    form = LossForm(script, call, len(train_loader.dataset))
    # The lambdas around `collate_fn` hide its optional arguments, which `Script.bind` would take
    # for parameters of the script.
    script.functions.update(
        model=form.model,
        collate=lambda samples: train_loader.collate_fn(samples),
        loss=form.loss,
        optimizer=form.optimizer,
    )
    if evaluates(trainer):
        loader = trainer.get_eval_dataloader()
        if is_streamed(loader):
            loader = streams.validation_loader(
                script, unwrapped(loader), lambda feature: require_step_form([feature])
            )
        Recipe(script).check_validation_batch(
            trainer.args.per_device_eval_batch_size, trainer.args.per_device_train_batch_size
        )
        script.functions.update(
            validation_dataset=lambda: loader.dataset,
            validation_collate=lambda samples: loader.collate_fn(samples),
        )
        script.functions["evaluate"] = form.evaluate
        script.summarize_outputs = form.compute_metrics if trainer.compute_metrics else None


def unwrapped(loader: Any) -> Any:
    """The loader that Accelerate has prepared."""
    return getattr(loader, "base_dataloader", loader)


def schedule_options(trainer: Any) -> dict[str, Any]:
    """When the Trainer steps its scheduler, as the fields of a `Schedule`."""
    scheduler = trainer.lr_scheduler
    if not follows_metric(scheduler):
        return {"scheduler": scheduler, "interval": "step"}
    monitor = metric_name(trainer.args.metric_for_best_model or "loss")
    return {"scheduler": scheduler, "interval": "epoch", "monitor": monitor}


class LossForm:
    def __init__(self, script: Script, call: TrainerCall, samples: int) -> None:
        self.script = script
        self.trainer = call.trainer
        self.samples = samples
        self.ignored_keys = call.arguments.get("ignore_keys_for_eval")
        self.device_type: str = script.provided["device"].type
        set_generation_options(self.trainer)
        # `set_position` changes this in every step, which the reproducibility checks must ignore.
        script.ignored_objects.append(self.trainer.state)
        # What the script passes to `Trainer.log` during `loss`. The patch below fills it.
        self.logged: dict[str, Any] = {}
        patches.HUGGING_FACE_LOG.replace(
            lambda _trainer, values, *_, **__: self.logged.update(values)
        )
        Receiver.log_values = self.log_numbers

    def log_numbers(self, values: Mapping[str, Any]) -> None:
        self.logged.update({name: value for name, value in values.items() if is_number(value)})

    def model(self) -> Any:
        model = self.trainer.model
        # Older versions of the Trainer do this only in their loop.
        if (
            vars(self.trainer.args).get("gradient_checkpointing")
            and not model.is_gradient_checkpointing
        ):
            model.gradient_checkpointing_enable(self.trainer.args.gradient_checkpointing_kwargs)
        dtype = AUTOCAST_TYPES.get(self.script.training["precision"])
        # The Trainer ignores `fp16` on a CPU.
        is_ignored = dtype == torch.float16 and self.device_type == "cpu"
        if dtype and not is_ignored:
            # Disable the cast cache: a weight that was cast in a pass without gradients would stay
            # cached, without its gradient, for the whole data shard.
            autocast = torch.autocast(self.device_type, dtype, cache_enabled=False)
            wrap_forward(model, lambda forward: convert_outputs_to_fp32(autocast(forward)))
        return model.train()

    def in_full_precision(self) -> Any:
        """Turns off the autocast that Convoy puts around `loss` and `evaluate`. As in the Trainer,
        mixed precision applies only to the model's forward pass, which `model` has wrapped.
        """
        return torch.autocast(self.device_type, enabled=False)

    def optimizer(self, model: Any, steps: int) -> tuple[Any, dict[str, Any]]:
        trainer = self.trainer
        trainer.state.max_steps = steps
        trainer.create_optimizer_and_scheduler(steps)
        # The scheduler is saved with the job's state, so don't report its changes when it is also
        # reached through a global Trainer.
        self.script.ignored_objects.append(trainer.lr_scheduler)
        if callable(getattr(trainer.optimizer, "train", None)):
            need("python.form", "step")
            raise ScriptError(
                f"{type(trainer.optimizer).__name__} is not supported because it changes the "
                "weights for each evaluation",
                hint=STEP_CURE,
                code=Code.UNSUPPORTED_FEATURE,
            )
        if type(trainer.lr_scheduler).__name__ == "GreedyLR":
            need("python.form", "step")
            raise ScriptError(
                "Convoy does not support GreedyLR",
                hint=STEP_CURE,
                code=Code.UNSUPPORTED_FEATURE,
            )
        return trainer.optimizer, schedule_options(trainer)

    def set_position(self, steps: int) -> None:
        """Updates the Trainer's progress, which a subclass may use to schedule its loss."""
        steps_per_pass = math.ceil(self.samples / self.script.training["global_batch"])
        self.trainer.state.global_step = steps
        self.trainer.state.epoch = steps / steps_per_pass

    def loss(self, model: Any, batch: Any, progress: Any) -> dict[str, Any]:
        trainer = self.trainer
        self.set_position(progress.step)
        self.logged = {}
        inputs = trainer._prepare_inputs(batch)
        # Called only for `items`, the count by which the Trainer would divide the loss, or None.
        _, items = trainer.get_batch_samples(iter([inputs]), 1, trainer.args.device)
        # Convoy averages the losses of a step's data shards (micro-batches), where the Trainer may
        # sum them. Scaling both the item count and the loss gives the Trainer's sum, whether or not
        # the loss divides by that count. But the count is this shard's, not the whole step's, so a
        # per-token loss is normalised within each shard.
        scale = 1
        if sums_accumulated_losses(trainer, items):
            scale = trainer.args.gradient_accumulation_steps
        scaled_items = None if items is None else items * scale
        with (
            self.in_full_precision(),
            trainer.compute_loss_context_manager(),
            explaining_missing_loss(trainer, inputs),
        ):
            loss = trainer.compute_loss(model, inputs, num_items_in_batch=scaled_items)
        return self.logged | {"loss": loss * scale}

    def evaluate(self, model: Any, batch: Any, progress: Any) -> Mapping[str, Any]:
        # Evaluation follows the step, so it sees the step as completed.
        self.set_position(progress.step + 1)
        with self.in_full_precision():
            return self.predict(model, batch)

    def predict(self, model: Any, batch: Any) -> Mapping[str, Any]:
        """Returns the batch's loss. `BatchOutputs` also carries its predictions and labels, which
        Convoy gathers from all workers and passes to `compute_metrics` in the order of the samples.
        """
        trainer = self.trainer
        # The third argument is `prediction_loss_only`.
        loss, predictions, labels = trainer.prediction_step(
            model, batch, trainer.compute_metrics is None, ignore_keys=self.ignored_keys
        )
        means = {} if loss is None else {"loss": loss}
        if predictions is None or labels is None:
            return means
        if trainer.preprocess_logits_for_metrics:
            predictions = trainer.preprocess_logits_for_metrics(predictions, labels)
        return BatchOutputs(means, copy_to_host((predictions, labels)))

    def compute_metrics(self, outputs: list[Any]) -> dict[str, Any]:
        """Runs the script's `compute_metrics` on what `predict` kept from all batches."""
        predictions = EvalLoopContainer(self.trainer.args.eval_do_concat_batches, PADDING)
        labels = EvalLoopContainer(self.trainer.args.eval_do_concat_batches, PADDING)
        for batch_predictions, batch_labels in outputs:
            predictions.add(batch_predictions)
            labels.add(batch_labels)
        metrics = self.trainer.compute_metrics(
            transformers.EvalPrediction(
                predictions=predictions.get_arrays(), label_ids=labels.get_arrays()
            )
        )
        if not isinstance(metrics, Mapping):
            raise ScriptError(
                f"compute_metrics must return a dict of numbers, not {type(metrics).__name__}"
            )
        numbers = {metric_name(name): value for name, value in metrics.items() if is_number(value)}
        others = [name for name, value in metrics.items() if not is_number(value)]
        if others:
            self.script.warn(
                Code.SCRIPT_CONTRACT,
                "these results of compute_metrics are not scalars, so they are not recorded: "
                f"{', '.join(others)}",
            )
        return numbers


def sums_accumulated_losses(trainer: Any, items: Any) -> bool:
    """Whether the Trainer sums the micro-batch losses of a step instead of averaging them. It does
    so if it expects each loss to be divided by the step's total number of `items`.
    """
    # Newer versions let a subclass state this. Otherwise, apply the Trainer's own rule.
    stated = getattr(trainer, "loss_is_scaled_for_ga", None)
    if stated is not None:
        return stated
    return trainer.compute_loss_func is not None or (
        trainer.model_accepts_loss_kwargs and items is not None
    )


def wrap_forward(model: Any, decorate: Callable[[Any], Any]) -> None:
    """Keeps `forward` a bound method, so that a copy of the model uses its own weights."""
    if isinstance(model.forward, MethodType):
        model.forward = MethodType(decorate(model.forward.__func__), model.forward.__self__)
    else:
        model.forward = decorate(model.forward)


def set_generation_options(trainer: Any) -> None:
    """Does the work of `Seq2SeqTrainer.evaluate`, which is not run."""
    if isinstance(trainer, transformers.Seq2SeqTrainer):
        options = {
            "max_length": trainer.args.generation_max_length,
            "num_beams": trainer.args.generation_num_beams,
        }
        trainer._gen_kwargs = {name: value for name, value in options.items() if value is not None}

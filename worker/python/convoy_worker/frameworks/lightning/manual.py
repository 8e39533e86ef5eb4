"""Runs a LightningModule that uses manual optimization.

It is presented to Convoy as a script in the "step" form: `setup()` builds the state of one rank,
and `step()` runs the training hooks, which update the weights themselves. A *rank* is one of
the job's `torch.distributed` ranks, each with its own copy of the module.
"""

from types import SimpleNamespace
from typing import Any

import torch
from torch import Tensor

from convoy_worker.distributed.gradient_average import GradientAverage
from convoy_worker.frameworks.lightning.adapter import Adapter
from convoy_worker.frameworks.lightning.attributes import ModuleAttributes
from convoy_worker.frameworks.lightning.hooks import call_step, lightning_package
from convoy_worker.frameworks.lightning.logs import logged_loss
from convoy_worker.frameworks.lightning.optimizers import parse_manual
from convoy_worker.frameworks.lightning.validation import LOSS_NAMES
from convoy_worker.script.attributes import global_ids
from convoy_worker.training.loss_form import enter_training_mode


class ManualOptimization:
    def __init__(self, adapter: Adapter) -> None:
        self.adapter = adapter
        # The checks for unsaved state skip these attributes, since the rank's state includes them.
        adapter.script.saved_attributes = lambda state: state["attributes"].saved_names()

    def setup(self, steps_per_epoch: int, device: torch.device) -> dict[str, Any]:
        """Returns the state of one rank, which Convoy saves in checkpoints and passes to `step`."""
        module = self.adapter.model(steps_per_epoch).to(device)
        enter_training_mode(self.adapter.script, module)
        optimizers, schedulers = parse_manual(module.configure_optimizers())
        trainer = module.trainer
        # This takes the place of DDP: a backward pass between `arm` and `disarm` averages the
        # gradients over all ranks. Don't overlap that with the pass, since each pass may reach only
        # some of the networks. As in Lightning, buffers are not synchronized between ranks.
        average = GradientAverage(module, overlaps=False)

        def backward(loss: Tensor, _optimizer: Any, *arguments: Any, **options: Any) -> None:
            """Runs for `self.manual_backward()`, and averages the gradients over all ranks."""
            average.arm()
            loss.backward(*arguments, **options)
            average.disarm()

        # `self.optimizers()` returns these wrappers, whose `step` calls `Strategy.optimizer_step`.
        wrap = lightning_package(module).core.optimizer.LightningOptimizer._to_lightning_optimizer
        trainer.optimizers = optimizers
        trainer.lr_scheduler_configs = [
            SimpleNamespace(scheduler=scheduler) for scheduler in schedulers
        ]
        trainer.strategy.backward = backward
        trainer.strategy._lightning_optimizers = [
            wrap(optimizer, trainer.strategy) for optimizer in optimizers
        ]
        module.on_fit_start()
        module.on_train_start()
        attributes = ModuleAttributes(module, global_ids(self.adapter.script.modules()))
        return {
            "model": module,
            "optimizers": optimizers,
            "schedulers": schedulers,
            # Saves the module's plain attributes, such as counters, through its `state_dict`.
            "attributes": attributes,
            # The module's attributes that are objects, such as an image pool. No code looks up this
            # key: `StateParts` walks the whole dict, and saves them under paths like `self.pool`.
            "self": dict(attributes.objects),
            # As in Lightning, this counts the updates of all optimizers together.
            "global_step": 0,
            # The number of epochs for which `on_train_epoch_start` has run.
            "started_epochs": 0,
        }

    def step(self, state: dict[str, Any], batch: Any, progress: Any) -> dict[str, Any]:
        """Trains on one batch. Returns the logged values and the loss."""
        with self.adapter.logs.collecting_values() as values:
            output = self.run_hooks(state, batch, progress)
        loss = output.get("loss") if isinstance(output, dict) else output
        return values | {"loss": logged_loss(values) if loss is None else loss}

    def run_hooks(self, state: dict[str, Any], batch: Any, progress: Any) -> Any:
        """Runs the hooks for one batch, and returns the result of `training_step`."""
        module = state["model"]
        self.adapter.enter(module, progress, training=True)
        # `Strategy.optimizer_step` increments the trainer's counter whenever a hook steps an
        # optimizer. The trainer is not saved, so the counter is kept in `state` between steps.
        module.trainer.global_step = state["global_step"]
        metrics = {name: torch.tensor(value) for name, value in progress.metrics.items()}
        if "loss" in metrics:
            # `progress.metrics` holds the last evaluation, in which `metric_name` has renamed the
            # validation loss to "loss". Hooks look it up by its original name, such as "val_loss".
            metrics |= dict.fromkeys(LOSS_NAMES, metrics["loss"])
        module.trainer.callback_metrics = metrics
        # This is the first step of a new epoch.
        if state["started_epochs"] <= progress.epoch:
            start_epoch(module, ends_previous=state["started_epochs"] > 0, progress=progress)
            state["started_epochs"] = progress.epoch + 1
        index = progress.step % progress.steps_per_epoch
        batch = self.adapter.transfer(module, batch)
        module.on_train_batch_start(batch, index)
        output = call_step(module.training_step, batch, index)
        module.on_train_batch_end(output, batch, index)
        state["global_step"] = module.trainer.global_step
        self.adapter.reset_training_metrics()
        return output


def start_epoch(module: Any, ends_previous: bool, progress: Any) -> None:
    """Runs the epoch hooks. `on_train_epoch_end` is delayed until here, because it must follow the
    evaluation, which runs between steps. It therefore never runs for the last epoch.
    """
    trainer = module.trainer
    if ends_previous:
        trainer.current_epoch = progress.epoch - 1
        module.on_train_epoch_end()
        trainer.current_epoch = progress.epoch
    module.on_train_epoch_start()

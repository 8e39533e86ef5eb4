"""Runs a script that uses a LightningModule.

Lightning's Trainer does not run here, unlike in the package `loop`. Instead, `Adapter` builds the
functions that Convoy expects from a script, such as `model()`, `dataset()`, `loss()` and
`evaluate()`, out of the module's hooks, and reports hooks and settings that have no effect.
`forms.adapt` registers those functions. `MainAdapter` extends this class for a script that calls
`Trainer.fit()` itself.

With `python.ranks`, each data shard (a fixed part of the batch) acts as one `torch.distributed`
*rank*, with its own copy of the module.

Convoy calls `evaluate` for each validation batch of this worker. It then merges the objects from
`metrics` across workers, and calls `summarize` on every worker. `validation` has the details.
"""

import os
from functools import cached_property
from types import SimpleNamespace
from typing import Any

import torch
from torch.utils import data
from torchmetrics import Metric, MetricCollection

from convoy_worker import patches
from convoy_worker.data.pipelines.reading import is_streamed
from convoy_worker.frameworks.lightning import hooks, loaders
from convoy_worker.frameworks.lightning.discovery import Builders, Discovery
from convoy_worker.frameworks.lightning.hooks import call_step, overrides
from convoy_worker.frameworks.lightning.loaders import TRAINING_HOOK, VALIDATION_HOOK, Split
from convoy_worker.frameworks.lightning.logs import Logs
from convoy_worker.frameworks.lightning.optimizers import parse_automatic
from convoy_worker.frameworks.lightning.trainer import LoneStrategy, Trainer, rank_trainer
from convoy_worker.frameworks.lightning.unsupported import (
    explaining_missing_logger,
    require_step_form,
)
from convoy_worker.frameworks.lightning.validation import (
    Records,
    end_validation,
    metric_name,
    reduce_logged,
    run_validation_step,
)
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.needed_keys import need
from convoy_worker.script.script import Script
from convoy_worker.training.progress import Progress


class Adapter:
    """Provides Convoy's script functions for a LightningModule. The module and its data are built
    lazily, because the data loaders may be defined by the module itself.
    """

    def __init__(self, script: Script) -> None:
        self.script = script
        # What the validation steps of this worker have logged and collected.
        self.records = Records()
        self.builders = self.find_builders()
        # The collate function for a plain dataset. A DataLoader keeps its own, which may wrap a
        # function that happens to be named `collate`.
        self.collate: Any = data.default_collate
        if {"dataset", "collate"} <= script.functions.keys():
            self.collate = script.bind(script.functions["collate"], ("samples",))
        self.utilities = hooks.imported_packages()[0].utilities
        # Whether the script has its own `evaluate`. Otherwise, `forms.adapt` adds this class's.
        self.has_evaluate = "evaluate" in script.functions
        # The stand-in that hooks see as `self.trainer`. With ranks, each rank gets a copy of it.
        strategy = LoneStrategy(all_gather=self.all_gather)
        self.trainer = Trainer(
            current_epoch=0, global_step=0, datamodule=None, optimizers=[], strategy=strategy
        )
        os.register_at_fork(after_in_child=self.remove_progress)
        self.logs = Logs(self.trainer, script.has_ranks, lambda: self.module_metrics)
        patches.LIGHTNING_LOG.replace(self.logs.log)
        if script.has_data:
            script.notes.append(
                "the spec's [data] replaces any LightningDataModule, train_dataloader() and "
                "val_dataloader()"
            )
        if not script.is_main:
            script.notes.append(
                "Convoy does not run Lightning's Trainer or callbacks, and batch_idx is always 0 "
                "in validation_step"
            )

    def find_builders(self) -> Builders:
        return Discovery(self.script).find_builders()

    def remove_progress(self) -> None:
        """Runs in loader processes, where these counters would never advance."""
        for name in ("current_epoch", "global_step"):
            vars(self.trainer).pop(name, None)

    def all_gather(self, tensor: Any, **_: Any) -> Any:
        """Stands in for `self.all_gather` without ranks, where there is nothing to gather."""
        self.script.note_collective("all_gather")
        return tensor

    @explaining_missing_logger()
    def set_up(self, owner: Any) -> None:
        """Runs `prepare_data` and `setup` of a module or data module. Warns of unused hooks."""
        hooks.report_hooks_not_run(self.script, owner)
        self.trainer.max_epochs = self.script.provided["epochs"]
        owner.trainer = self.trainer
        with hooks.prepared_data(self.script, owner):
            self.before_data_hook()
            owner.setup("fit")

    def before_data_hook(self) -> None:
        """Runs before each hook that may split the data at random."""

    @cached_property
    def source(self) -> Any:
        """The script's LightningDataModule, DataLoader or Dataset. It is None if the data comes
        from the module or from the job spec.
        """
        source = self.builders.data()
        if isinstance(source, hooks.data_module_types()):
            self.trainer.datamodule = source
            self.set_up(source)
        return source

    @cached_property
    def module(self) -> Any:
        """The module that is trained. With ranks it never is; see `module_for_rank`."""
        module = self.builders.module()
        if not isinstance(module, hooks.module_types()):
            raise ScriptError(
                "the script has no loss",
                hint="define loss(model, batch, progress), or a model() that returns a "
                "LightningModule",
            )
        self.trainer.model = self.trainer.lightning_module = module
        self.set_up(module)
        module.configure_model()
        self.check_training_step(module)
        return module

    def check_training_step(self, module: Any) -> None:
        hooks.check_training_step(module)
        name = type(module).__name__
        # In the "loss" form Convoy updates the weights, and in the "step" form the script does.
        form = "loss" if module.automatic_optimization else "step"
        if form != self.script.form:
            need("python.form", form)
            kind = "automatic" if module.automatic_optimization else "manual"
            raise ScriptError(
                f"{name} uses {kind} optimization", hint=f'set python.form = "{form}"'
            )

    def module_for_rank(self) -> Any:
        """Builds a new module for the current rank. With ranks, `self.module` only supplies the
        data and the metrics.
        """
        # The metrics are built on first use, so keep that from changing the first rank's random
        # numbers.
        with self.utilities.seed.isolate_rng():
            metrics = self.module_metrics
        module = self.builders.module()
        module.trainer = rank_trainer(self.trainer, module)
        # This module is not passed to `set_up`: its warnings and `prepare_data` were handled for
        # `self.module`.
        module.setup("fit")
        module.configure_model()
        # All of a worker's ranks share one set of metrics, which Convoy merges across workers.
        for path, metric in metrics.items():
            parent, _, name = path.rpartition(".")
            module.get_submodule(parent)._modules[name] = metric
        if self.builders.syncs_batch_norm:
            return torch.nn.SyncBatchNorm.convert_sync_batchnorm(module)
        return module

    def find_split(self, given: Any, hook: str) -> Split | None:
        """If the script has `given` a Dataset or DataLoader, returns its data. Otherwise calls
        `hook` on the data module, or on the module if the data module lacks it.
        """
        if given is None or isinstance(given, hooks.data_module_types()):
            owner = self.source if overrides(self.source, hook) else self.module
            self.before_data_hook()
            loader = loaders.call_loader_hook(self.script, owner, hook)
        elif loaders.is_loader(given):
            loader = given
        else:
            collate = self.collate if hook == TRAINING_HOOK else self.training_split.collate
            return Split(given, collate)
        if loader is None:
            return None
        if is_streamed(loader) and not self.script.is_main:
            # `Datasets` takes it apart, as for a script without Lightning.
            return Split(loader, self.collate)
        loader = loaders.replace_stream(self.script, loader, hook)
        loaders.require_batches(loader, hook)
        if hook == TRAINING_HOOK:
            self.read_training_loader(loader)
        return loaders.read_loader(self.script, loader, hook)

    def read_training_loader(self, loader: Any) -> None:
        """Records the loader's batch size. `MainAdapter` also reads the Trainer's settings here."""
        self.script.loader_batch_size = loader.batch_size

    @cached_property
    def training_split(self) -> Split:
        split = self.find_split(self.source, TRAINING_HOOK)
        if split is None:
            raise loaders.no_data_error(self.script)
        return split

    @cached_property
    def validation_split(self) -> Split | None:
        return self.find_split(self.builders.validation_data(), VALIDATION_HOOK)

    def sampler(self, dataset: Any) -> Any:
        return loaders.training_sampler(self.training_split, dataset)

    def validation_dataset(self) -> Any:
        return self.validation_split.dataset if self.validation_split else None

    def validation_collate(self, samples: list[Any]) -> Any:
        assert self.validation_split
        return self.validation_split.collate(samples)

    def model(self, steps_per_epoch: int) -> Any:
        """The script's `model()`. With ranks, it runs each time that a rank is built."""
        self.trainer.num_training_batches = steps_per_epoch
        self.trainer.max_steps = self.script.steps
        self.trainer.estimated_stepping_batches = self.script.steps
        if self.has_evaluate:
            self.warn_of_validation_hooks("the script defines evaluate()")
        elif not self.script.has_data and self.validation_split is None:
            self.warn_of_validation_hooks("there is no validation data, such as a val_dataloader()")
        return self.module_for_rank() if self.script.has_ranks else self.module

    def warn_of_validation_hooks(self, reason: str) -> None:
        names = ("validation_step", "on_validation_epoch_end")
        unused = [name for name in names if overrides(self.module, name)]
        self.script.warn_of(
            f"these hooks are not run, since {reason}", unused, code=Code.IGNORED_CODE
        )

    def optimizer(self, model: Any, steps: int) -> tuple[Any, list[dict[str, Any]]]:
        optimizer, schedulers = parse_automatic(self.script, model)
        # The module's `self.optimizers()` and `self.lr_schedulers()` read these attributes.
        model.trainer.optimizers = [optimizer]
        model.trainer.strategy._lightning_optimizers = model.trainer.optimizers
        model.trainer.lr_scheduler_configs = [SimpleNamespace(**options) for options in schedulers]
        return optimizer, schedulers

    @cached_property
    def module_metrics(self) -> dict[str, Any]:
        """The torchmetrics objects in the module, by their paths."""
        for child in self.module.modules():
            if isinstance(child, MetricCollection):
                # Members of a compute group share one state, which can't be merged member by
                # member.
                child._enable_compute_groups = False
                child._groups_checked = False
                child._groups = {}
        children = self.module.named_modules()
        return {path: child for path, child in children if isinstance(child, Metric)}

    def metrics(self) -> dict[str, Any]:
        """The metrics that Convoy merges across workers, including the calls of `self.log`."""
        return {"self.log": self.records, **self.module_metrics}

    def epoch_progress(self, progress: Progress) -> Progress:
        """Converts `progress` to epochs as Lightning counts them. A subclass overrides this."""
        return progress

    def enter(self, model: Any, progress: Progress, training: bool) -> None:
        """Updates the stand-in trainer before a training or validation hook runs, and discards the
        values that earlier validation hooks have logged.
        """
        progress = self.epoch_progress(progress)
        # Validation follows the step, so it sees the step as completed.
        global_step = progress.step if training else progress.step + 1
        # With ranks, the module has a trainer of its own.
        for trainer in (self.trainer, model.trainer):
            vars(trainer).update(
                current_epoch=progress.epoch,
                global_step=global_step,
                is_last_batch=progress.ends_epoch,
            )
            trainer.training = training
            trainer.validating = not training
        self.logs.validation_values = []

    def transfer(self, model: Any, batch: Any) -> Any:
        """Runs the three batch transfer hooks, preferring the data module's versions."""

        def owner_of(hook: str) -> Any:
            return self.source if overrides(self.source, hook) else model

        before, transfer, after = map(owner_of, hooks.BATCH_HOOKS)
        loader_index = 0
        if overrides(before, "on_before_batch_transfer"):
            # As in Lightning, this hook gets the batch on the CPU.
            batch = self.utilities.move_data_to_device(batch, "cpu")
            batch = before.on_before_batch_transfer(batch, loader_index)
        batch = transfer.transfer_batch_to_device(batch, model.device, loader_index)
        return after.on_after_batch_transfer(batch, loader_index)

    def reset_training_metrics(self) -> None:
        """Resets the metrics that a training step has updated. They would otherwise accumulate
        whichever shards this worker has computed, and so depend on the number of workers.
        """
        for metric in self.module_metrics.values():
            if metric.update_called:
                metric.reset()

    def loss(self, model: Any, batch: Any, progress: Progress) -> Any:
        self.enter(model, progress, training=True)
        step_in_epoch = progress.step % self.epoch_progress(progress).steps_per_epoch
        # Lightning counts each accumulated batch. All shards of a step get the index of its first.
        batch_index = step_in_epoch * model.trainer.accumulate_grad_batches
        with self.logs.collecting_values() as values:
            output = call_step(model.training_step, self.transfer(model, batch), batch_index)
        model.trainer.global_step += 1  # In Lightning, schedulers see the incremented step.
        self.reset_training_metrics()
        loss = output.get("loss") if isinstance(output, dict) else output
        if loss is None:
            raise ScriptError(
                "training_step returned no loss",
                hint=[
                    'return a tensor or {"loss": tensor}',
                    "to skip a batch, multiply the loss by 0",
                ],
            )
        return values | {"loss": loss}

    def skip_loss(self, progress: Progress) -> None:
        """Advances the trainer as `loss` would, on a *spare* (a worker without data shards). It
        computes no loss, but still runs the optimizer and schedulers, which may read the trainer.
        """
        self.enter(self.module, progress, training=True)
        self.trainer.global_step += 1

    def evaluate(self, model: Any, batch: Any, progress: Progress) -> None:
        """Runs `validation_step`. Returns nothing, since its results go into `self.records` and
        the module's metrics.
        """
        self.enter(model, progress, training=False)
        # `Evaluation` resets all metrics, and so the records, between data shards.
        starts_shard = not self.records.batches
        if starts_shard:
            model.on_validation_epoch_start()

        def step() -> None:
            call_step(model.validation_step, self.transfer(model, batch), 0)

        # The step may change no attributes that the final hook could read, since each worker sees
        # only some batches. Checking that is slow, so it is done only for each shard's first batch.
        checks_attributes = starts_shard and overrides(model, "on_validation_epoch_end")
        # What the step has appended to the module's lists, such as `self.outputs`.
        collected = run_validation_step(model, step, checks_attributes)
        logged = []
        for value in self.logs.validation_values:
            # As in Lightning, infer the batch size if `self.log` was not given one.
            weight = value.weight or self.utilities.data.extract_batch_size(batch)
            logged.append(value._replace(weight=weight))
        self.records.update(logged, collected)

    def summarize(self, metrics: Any, progress: Progress) -> dict[str, Any]:
        """Returns the validation results, once all workers' metrics are merged. `metrics` is
        unused, since it holds the same objects as `self.records` and `self.module_metrics`.
        """
        has_hook = overrides(self.module, "on_validation_epoch_end")
        module = self.module
        if has_hook and self.script.has_ranks:
            # Only the ranks' modules have the trained weights. What the hook changes in this one
            # can't affect training, because the rank is restored before its next step.
            module = self.script.state_of_rank_zero()["model"]
        self.enter(module, progress, training=False)
        results = reduce_logged(self.records.logged_values(), self.module_metrics)
        if has_hook:
            tensors = {name: torch.as_tensor(value) for name, value in results.items()}
            module.trainer.callback_metrics = tensors
            # This runs the hook, whose `self.log` calls go to `self.logs.validation_values`.
            changed = end_validation(module, self.records, self.module_metrics)
            if changed and self.script.is_main:
                require_step_form(f"on_validation_epoch_end() changes {changed[0]}")
            self.script.refuse_all(
                "unsaved_attributes",
                "these attributes set in on_validation_epoch_end may be lost before the next epoch",
                changed,
                "to track the best epoch, use training.best_by",
            )
        # What `on_validation_epoch_end` has logged takes precedence.
        results |= reduce_logged(self.logs.validation_values, self.module_metrics)
        return {metric_name(name): value for name, value in results.items()}

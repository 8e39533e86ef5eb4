"""Runs a script that uses a LightningModule.

Lightning's Trainer never runs. Instead, `Adapter` builds the functions that Convoy expects from a
script, such as `model()`, `dataset()`, `loss()` and `evaluate()`, out of the module's hooks, and
warns about hooks and settings that have no effect.

With `python.ranks`, each data shard (a fixed part of the batch) acts as one `torch.distributed`
*rank*, with its own copy of the module.
"""

import ast
import contextlib
import fcntl
import inspect
import os
import re
import sys
import tempfile
from collections.abc import Callable, Iterator
from functools import cached_property
from types import SimpleNamespace
from typing import Any

import torch
from torch.utils import data
from torchmetrics import Metric, MetricCollection

from convoy_worker.distributed.rank import Rank
from convoy_worker.frameworks.lightning.trainer import rank_trainer
from convoy_worker.frameworks.lightning.validation import (
    REDUCTIONS,
    Records,
    end_validation,
    metric_name,
    own_attributes,
    reduce_logged,
)
from convoy_worker.frameworks.recipe import sampler_of
from convoy_worker.process.errors import ScriptError, list_names
from convoy_worker.process.needed_keys import need
from convoy_worker.script.attributes import differences
from convoy_worker.script.script import Script, is_function

BATCH_HOOKS = ("on_before_batch_transfer", "transfer_batch_to_device", "on_after_batch_transfer")
SUPPORTED_HOOKS = (
    *BATCH_HOOKS,
    "configure_model",
    "configure_optimizers",
    "on_validation_epoch_start",
    "on_validation_epoch_end",
)
# These additional hooks run only with manual optimization.
TRAINING_HOOKS = (
    "on_fit_start",
    "on_train_start",
    "on_train_epoch_start",
    "on_train_epoch_end",
    "on_train_batch_start",
    "on_train_batch_end",
)
HOOK_NAME = re.compile(
    r"(on|configure|optimizer)_.*|backward|lr_scheduler_step|teardown|test_step|predict_step"
)
# The Convoy feature to suggest instead of a hook or Trainer argument, by a regex for its name.
REPLACEMENTS = {
    "max_epochs": "training.epochs",
    "max_steps": "training.steps",
    "val_check_interval": "training.evaluate_every_steps",
    "precision": "training.precision",
    "accumulate_grad_batches": "training.data_shards",
    "gradient_clip_val|configure_gradient_clipping": "python.clip_norm",
    "sync_batchnorm": "python.ranks",
    "on_fit_start|on_train_start": "setup()",
    "on_train_(batch|epoch)_(start|end)": "after_step(model, progress)",
}
LOADER_PARAMETERS = {"batch_size": "training.global_batch", "num_workers": "training.data_threads"}


class Trainer(SimpleNamespace):
    """A stand-in for Lightning's Trainer, which hooks see as `self.trainer`. Nothing in it depends
    on the number of workers. It reports one device, unless the script sets the number of devices or
    uses ranks.
    """

    world_size = num_devices = num_nodes = accumulate_grad_batches = 1
    is_global_zero = training = True
    validating = sanity_checking = testing = predicting = fast_dev_run = False
    logger = progress_bar_callback = None
    loggers = callbacks = ()
    on_rank_read: Callable[[str], None] | None = None

    def __getattr__(self, name: str) -> Any:
        if name in ("global_rank", "local_rank", "node_rank"):
            if self.on_rank_read:
                self.on_rank_read(name)
            return 0
        if name in ("current_epoch", "global_step"):
            raise ScriptError(
                f"{name} is unknown while data is being loaded; to get the epoch, add a "
                "set_epoch(epoch) method to the dataset"
            )
        raise AttributeError(
            f"self.trainer.{name} is not available here, since Convoy runs no Trainer; pass the "
            "value to your class's constructor"
        )

    def __setattr__(self, name: str, value: Any) -> None:
        if name == "should_stop":
            raise ScriptError(
                "self.trainer.should_stop can't stop a job; for early stopping, set "
                "training.patience"
            )
        super().__setattr__(name, value)


class Adapter:
    """Provides Convoy's script functions for a LightningModule. The module and its data are built
    lazily, because the data loaders may be defined by the module itself.
    """

    def __init__(self, script: Script) -> None:
        self.script, self.records = script, Records()
        packages = [
            sys.modules[name]
            for name in ("lightning.pytorch", "pytorch_lightning")
            if name in sys.modules
        ]
        self.module_types = tuple(package.LightningModule for package in packages)
        self.data_types = tuple(package.LightningDataModule for package in packages)
        self.syncs_batch_norm = False
        self.find_sources()
        # A DataLoader keeps its collate_fn, which may wrap a function that happens to be named
        # `collate`.
        self.collate = (
            script.bind(script.functions["collate"], 1)
            if {"dataset", "collate"} <= script.functions.keys()
            else data.default_collate
        )
        self.utilities = packages[0].utilities
        self.has_evaluate = "evaluate" in script.functions
        strategy = SimpleNamespace(all_gather=self.all_gather, barrier=lambda *_: None)
        self.trainer = Trainer(
            current_epoch=0, global_step=0, datamodule=None, optimizers=[], strategy=strategy
        )
        # Remove the progress counters in loader processes, where they would never advance.
        os.register_at_fork(
            after_in_child=lambda: [
                vars(self.trainer).pop(name, None) for name in ("current_epoch", "global_step")
            ]
        )
        # The (name, reduction, value, batch size) of each `self.log` call in the current validation
        # hook.
        self.logged: list[Any] = []
        # The values that each rank has logged in its current training step.
        self.training_values: dict[int, dict[str, Any]] = {}
        for module_type in self.module_types:
            module_type.log = self.log  # Patch the class, to cover nested and copied modules.
        if script.has_data:
            script.notes.append(
                "the spec's [data] replaces any LightningDataModule, train_dataloader() and "
                "val_dataloader()"
            )
        script.notes.append(
            "Convoy does not run Lightning's Trainer or callbacks, and batch_idx is always 0 in "
            "validation_step"
        )

    def find_sources(self) -> None:
        """Sets the functions that build the module and its data, and warns of what they bypass."""
        script = self.script
        self.calls = [
            node
            for node in ast.walk(ast.parse(inspect.getsource(script.module)))
            if isinstance(node, ast.Call)
        ]
        self.build_module = self.find_builder("model", self.module_types)
        self.build_data = self.find_builder("dataset", () if script.has_data else self.data_types)
        self.build_validation = self.find_builder("validation_dataset", ())
        for call in self.calls_of("Trainer"):
            if "sync_batchnorm=True" in map(ast.unparse, call.keywords):
                need("python.ranks", True)
                self.syncs_batch_norm = script.has_ranks
            unused = [
                keyword
                for keyword in call.keywords
                if not (self.syncs_batch_norm and keyword.arg == "sync_batchnorm")
            ]
            arguments = [
                with_replacement(keyword.arg or "", ast.unparse(keyword)) for keyword in unused
            ]
            self.warn(
                f"the Trainer in line {call.lineno} is not run, so these have no effect", arguments
            )
        self.warn(
            "these callbacks are not run, so move their code to after_step(model, progress)",
            self.classes_from("Callback"),
        )
        self.warn(
            "these CLI classes and their configuration are ignored, so use [python.parameters] "
            "instead",
            self.classes_from("LightningCLI"),
        )
        for name, key in LOADER_PARAMETERS.items():
            if name in script.parameters:
                self.warn(
                    f"python.parameters.{name} does not change how Convoy loads batches; set this "
                    "instead",
                    [key],
                )

    def all_gather(self, tensor: Any, **_: Any) -> Any:
        self.script.note_collective("all_gather")
        return tensor

    def warn(self, problem: str, subjects: list[str]) -> None:
        warning = f"{problem}: {', '.join(subjects)}"
        if subjects and warning not in self.script.warnings:
            self.script.warnings.append(warning)

    def classes_from(self, base: str) -> list[str]:
        """Names the subclasses of `base` among the script's globals, and `base` if it is called."""
        classes = {
            name: value
            for name, value in vars(self.script.module).items()
            if isinstance(value, type)
        }
        return [
            name
            for name, value in classes.items()
            if base in (parent.__name__ for parent in value.__mro__[1:])
        ] + [base] * bool(self.calls_of(base))

    def calls_of(self, name: str) -> list[ast.Call]:
        """The calls in the script's source of the form `name(...)` or `name.method(...)`."""
        return [call for call in self.calls if name in ast.unparse(call.func).split(".")[-2:]]

    def find_builder(self, function: str, bases: tuple[type, ...]) -> Callable[[], Any]:
        """Returns the script's `function` if it exists, or else its only subclass of `bases`, or
        else a function that returns None.
        """
        builder: Any = vars(self.script.module).get(function)
        if is_function(builder):
            return self.script.bind(builder)
        found = {
            value
            for value in vars(self.script.module).values()
            if isinstance(value, type) and set(bases) & set(value.__mro__[1:])
        }
        # Ignore classes that are only the base of another one that was found.
        leaves = [value for value in found if not found & set(value.__mro__[1:])]
        if not leaves:
            return lambda: None
        names = sorted(leaf.__name__ for leaf in leaves)
        if len(leaves) > 1:
            raise ScriptError(
                f"the script has several {bases[0].__name__}s ({', '.join(names)}): choose one with"
                f" `def {function}(): return {names[0]}(...)`"
            )
        calls = [
            f"{ast.unparse(call)} in line {call.lineno}"
            for call in self.calls_of(names[0])
            if call.args or call.keywords
        ]
        self.warn(
            f"with no {function}() defined, {names[0]} is built from its defaults and "
            "[python.parameters], so these calls are ignored",
            calls,
        )
        return self.script.bind(leaves[0])

    def overrides(self, owner: Any, hook: str) -> bool:
        base = next(
            (base for base in self.module_types + self.data_types if isinstance(owner, base)), None
        )
        return hasattr(base, hook) and getattr(type(owner), hook) is not getattr(base, hook)

    def set_up(self, owner: Any) -> None:
        """Runs `prepare_data` and `setup` of a module or data module. Warns of unused hooks."""
        name = type(owner).__name__
        supported = SUPPORTED_HOOKS + TRAINING_HOOKS * (self.script.form == "step")
        hooks = [
            hook
            for hook in dir(type(owner))
            if HOOK_NAME.fullmatch(hook) and hook not in supported and self.overrides(owner, hook)
        ]
        self.warn(
            f"these hooks of {name} are not run", [with_replacement(hook, hook) for hook in hooks]
        )
        self.trainer.max_epochs = self.script.provided["epochs"]
        owner.trainer = self.trainer
        if not self.overrides(owner, "prepare_data"):
            owner.setup("fit")
            return
        self.script.notes.append(
            f"{name}.prepare_data runs in every process, one at a time on a node: it must not "
            "rewrite files that are already prepared"
        )
        path = os.path.join(tempfile.gettempdir(), f"convoy-{os.getuid()}-{name}.lock")
        with open(os.open(path, os.O_CREAT | os.O_WRONLY | os.O_NOFOLLOW, 0o600), "w") as lock:
            fcntl.lockf(lock, fcntl.LOCK_EX)
            # Only the first process prepares the data, so keep this from advancing its random
            # generators.
            with self.utilities.seed.isolate_rng(include_cuda=False):
                owner.prepare_data()
            owner.setup("fit")

    @cached_property
    def source(self) -> Any:
        """The script's LightningDataModule, DataLoader or Dataset. It is None if the data comes
        from the module or from the job spec.
        """
        source = self.build_data()
        if isinstance(source, self.data_types):
            self.trainer.datamodule = source
            self.set_up(source)
        return source

    @cached_property
    def module(self) -> Any:
        module = self.build_module()
        if not isinstance(module, self.module_types):
            raise ScriptError(
                "the script has no loss: define loss(model, batch, progress), or a model() that "
                "returns a LightningModule"
            )
        self.trainer.model = self.trainer.lightning_module = module
        self.set_up(module)
        module.configure_model()
        self.check_training_step(module)
        if self.overrides(module, "configure_callbacks"):
            self.warn(
                "these callbacks are not run",
                [type(callback).__name__ for callback in as_list(module.configure_callbacks())],
            )
        return module

    def check_training_step(self, module: Any) -> None:
        name = type(module).__name__
        if not self.overrides(module, "training_step") or takes(
            module.training_step, "dataloader_iter"
        ):
            raise ScriptError(f"{name} needs a training_step(batch, batch_idx)")
        form = "loss" if module.automatic_optimization else "step"
        if form != self.script.form:
            need("python.form", form)
            kind = "automatic" if module.automatic_optimization else "manual"
            raise ScriptError(f'{name} uses {kind} optimization: set python.form = "{form}"')

    def module_for_rank(self) -> Any:
        """Builds a new module for the current rank. With ranks, `self.module` only supplies the
        data and the metrics.
        """
        # The metrics are built on first use, so keep that from changing the first rank's random
        # numbers.
        with self.utilities.seed.isolate_rng():
            metrics = self.module_metrics
        module = self.build_module()
        module.trainer = rank_trainer(self.trainer, module)
        # This module is not passed to `set_up`: its warnings and `prepare_data` were handled for
        # `self.module`.
        module.setup("fit")
        module.configure_model()
        # All of a worker's ranks share one set of metrics, which Convoy merges across workers.
        for path, metric in metrics.items():
            parent, _, name = path.rpartition(".")
            module.get_submodule(parent)._modules[name] = metric
        return (
            torch.nn.SyncBatchNorm.convert_sync_batchnorm(module)
            if self.syncs_batch_norm
            else module
        )

    def loader(self, source: Any, hook: str) -> Any:
        """The DataLoader of `source`, or of the data module's or module's `hook`; None if there is
        none.
        """
        if source is None or isinstance(source, self.data_types):
            owner = self.source if self.overrides(self.source, hook) else self.module
            loaders = as_list(getattr(owner, hook)()) if self.overrides(owner, hook) else []
            if not loaders:
                return None
            if len(loaders) > 1 or not isinstance(loaders[0], data.DataLoader):
                raise ScriptError(
                    f"{hook}() must return one DataLoader: join several data sets with "
                    "ConcatDataset or StackDataset"
                )
            source = loaders[0]
        if not isinstance(source, data.DataLoader):
            # `source` is a plain dataset. Give it the two attributes that callers read from a
            # loader.
            return SimpleNamespace(
                dataset=source,
                collate_fn=(
                    self.collate if hook == "train_dataloader" else self.train_loader.collate_fn
                ),
            )
        vars(self.script.module)[f"{hook}().collate_fn"] = (
            source.collate_fn
        )  # Convoy searches the globals for generators to seed.
        if source.batch_sampler is None:
            raise ScriptError(
                f"{hook}() has batch_size=None, but Convoy forms the batches: let the data set "
                "return single samples, and set a batch_size"
            )
        if hook == "train_dataloader":
            self.read_training_loader(source)
        sampler = sampler_of(source)
        if isinstance(sampler, data.SubsetRandomSampler):
            # The sampler selects a subset, probably as a train/validation split. Ignoring it would
            # train on the validation samples.
            return SimpleNamespace(
                dataset=data.Subset(source.dataset, sampler.indices), collate_fn=source.collate_fn
            )
        is_training = hook == "train_dataloader"
        unused = ["worker_init_fn"] * bool(source.worker_init_fn)
        if is_training and self.script.has_sampler:
            self.warn(f"these DataLoader settings in {hook}() are ignored", unused)
            return source
        if not takes_each_sample_once(sampler, source.dataset):
            if is_training:
                need("python.sampler", True)
            cure = (
                "set python.sampler = true"
                if is_training
                else "select or repeat samples with Subset"
            )
            unused.insert(0, f"{type(sampler).__name__} ({cure})")
        self.warn(
            f"Convoy takes every sample of {hook}() once per epoch, so these DataLoader settings "
            "are ignored",
            unused,
        )
        self.script.notes.append(
            f"{hook}(): only dataset and collate_fn are used; training.global_batch replaces "
            f"batch_size={source.batch_size}"
        )
        return source

    def read_training_loader(self, loader: Any) -> None:
        self.script.loader_batch_size = loader.batch_size

    @cached_property
    def train_loader(self) -> Any:
        loader = self.loader(self.source, "train_dataloader")
        if loader is None:
            raise ScriptError(
                "the script has no data: define a LightningDataModule, train_dataloader() in the "
                "module, or dataset()"
            )
        return loader

    @cached_property
    def validation_loader(self) -> Any:
        return self.loader(self.build_validation(), "val_dataloader")

    def sampler(self, dataset: Any) -> Any:
        sampler = (
            sampler_of(self.train_loader)
            if isinstance(self.train_loader, data.DataLoader)
            else None
        )
        if sampler is None or takes_each_sample_once(sampler, dataset):
            return data.RandomSampler(dataset)
        if getattr(getattr(sampler, "sampler", sampler), "num_replicas", 1) > 1:
            raise ScriptError(
                f"the {type(sampler).__name__} of train_dataloader() has only one rank's samples; "
                "define sampler(dataset) and build it there"
            )
        return sampler

    def validation_dataset(self) -> Any:
        return None if self.validation_loader is None else self.validation_loader.dataset

    def model(self, steps_per_epoch: int) -> Any:
        self.trainer.num_training_batches = steps_per_epoch
        self.trainer.max_steps = self.trainer.estimated_stepping_batches = self.script.steps
        if self.has_evaluate or (not self.script.has_data and self.validation_loader is None):
            reason = (
                "the script defines evaluate()"
                if self.has_evaluate
                else "there is no val_dataloader() or validation_dataset()"
            )
            self.warn(
                f"these hooks are not run, since {reason}",
                [
                    hook
                    for hook in ("validation_step", "on_validation_epoch_end")
                    if self.overrides(self.module, hook)
                ],
            )
        return self.module_for_rank() if self.script.has_ranks else self.module

    def optimizer(self, model: Any, steps: int) -> tuple[Any, list[dict[str, Any]]]:
        entries = as_list(model.configure_optimizers())
        # The form `[optimizers], [schedulers]` is converted to one dict per optimizer.
        if len(entries) == 2 and isinstance(entries[0], list | tuple):
            entries = [
                {"optimizer": optimizer, "lr_scheduler": entries[1]} for optimizer in entries[0]
            ]
        if len(entries) != 1:
            raise ScriptError(
                f"configure_optimizers() returns {len(entries)} optimizers, which needs "
                "`self.automatic_optimization = False`"
            )
        entry = entries[0] if isinstance(entries[0], dict) else {"optimizer": entries[0]}
        self.warn(
            "these keys of configure_optimizers() have no effect",
            sorted(entry.keys() - {"optimizer", "lr_scheduler", "monitor"}),
        )
        schedulers = []
        for given in as_list(entry.get("lr_scheduler")):
            defaults = {
                "scheduler": given,
                "interval": "epoch",
                "frequency": 1,
                "monitor": entry.get("monitor"),
            }
            options = defaults | (given if isinstance(given, dict) else {})
            self.warn(
                "these keys of lr_scheduler have no effect",
                sorted(options.keys() - defaults.keys()),
            )
            schedulers.append(
                {key: options[key] for key in defaults}
                | {"monitor": metric_name(options["monitor"] or "loss")}
            )
        model.trainer.optimizers = model.trainer.strategy._lightning_optimizers = [
            entry["optimizer"]
        ]
        model.trainer.lr_scheduler_configs = [SimpleNamespace(**options) for options in schedulers]
        return entry["optimizer"], schedulers

    @cached_property
    def module_metrics(self) -> dict[str, Any]:
        for child in self.module.modules():
            if isinstance(child, MetricCollection):
                # Members of a compute group share one state, which can't be merged member by
                # member.
                child._enable_compute_groups, child._groups_checked, child._groups = (
                    False,
                    False,
                    {},
                )
        return {
            path: child for path, child in self.module.named_modules() if isinstance(child, Metric)
        }

    def metrics(self) -> dict[str, Any]:
        return {"self.log": self.records, **self.module_metrics}

    def epoch_progress(self, progress: Any) -> Any:
        """Converts `progress` to epochs as Lightning counts them. A subclass overrides this."""
        return progress

    def enter(self, model: Any, progress: Any, training: bool) -> None:
        """Updates the stand-in trainer before a training or validation hook runs."""
        progress = self.epoch_progress(progress)
        # With ranks, the module has a trainer of its own.
        for trainer in (self.trainer, model.trainer):
            # Validation follows the step, so it sees the step as completed.
            vars(trainer).update(
                current_epoch=progress.epoch,
                global_step=progress.step + (not training),
                is_last_batch=progress.ends_epoch,
            )
            trainer.training = training
            trainer.validating = not training
        self.logged = []

    def transfer(self, model: Any, batch: Any) -> Any:
        """Runs the three batch transfer hooks, preferring the data module's versions."""
        owners = [
            self.source if self.overrides(self.source, hook) else model for hook in BATCH_HOOKS
        ]
        # As in Lightning, this first hook gets the batch on the CPU. Each 0 is `dataloader_idx`.
        if self.overrides(owners[0], BATCH_HOOKS[0]):
            batch = owners[0].on_before_batch_transfer(
                self.utilities.move_data_to_device(batch, "cpu"), 0
            )
        return owners[2].on_after_batch_transfer(
            owners[1].transfer_batch_to_device(batch, model.device, 0), 0
        )

    def reset_training_metrics(self) -> None:
        """Resets the training metrics, which would otherwise keep accumulating this worker's
        shards.
        """
        for metric in self.module_metrics.values():
            if metric.update_called:
                metric.reset()

    def loss(self, model: Any, batch: Any, progress: Any) -> Any:
        self.enter(model, progress, training=True)
        with self.collecting_values() as values:
            batch_index = (
                progress.step
                % self.epoch_progress(progress).steps_per_epoch
                * model.trainer.accumulate_grad_batches
            )
            output = call_step(model.training_step, self.transfer(model, batch), batch_index)
        model.trainer.global_step += 1  # In Lightning, schedulers see the incremented step.
        self.reset_training_metrics()
        loss = output.get("loss") if isinstance(output, dict) else output
        if loss is None:
            raise ScriptError(
                'training_step returned no loss: return a tensor or {"loss": tensor}; to skip a '
                "batch, multiply the loss by 0"
            )
        return values | {"loss": loss}

    def current_rank(self) -> int:
        return Rank.current.index if self.script.has_ranks else 0

    @contextlib.contextmanager
    def collecting_values(self) -> Iterator[dict[str, Any]]:
        """Yields a dict that collects what the current rank logs inside the block."""
        rank = self.current_rank()
        self.training_values[rank] = {}
        try:
            yield self.training_values[rank]
        finally:
            del self.training_values[rank]

    def log_training(self, name: str, value: Any) -> None:
        if isinstance(value, Metric):
            # Use the metric's value for the latest batch, which exists if it was called rather than
            # only updated.
            value = value._forward_cache
        if isinstance(value, torch.Tensor):
            # Copy the tensor, because the step may go on to change it in place.
            value = value.detach().clone()
        self.training_values.get(self.current_rank(), {})[name] = value

    def skip_loss(self, progress: Any) -> None:
        """Advances the trainer as `loss` would, on a worker that computes no loss in this step."""
        self.enter(self.module, progress, training=True)
        self.trainer.global_step += 1

    def log(
        self,
        name: str,
        value: Any,
        *_: Any,
        reduce_fx: Any = "mean",
        batch_size: int | None = None,
        **_options: Any,
    ) -> None:
        """Replaces `LightningModule.log`."""
        if self.trainer.training:
            self.log_training(name, value)
            return
        reduction = getattr(reduce_fx, "__name__", reduce_fx)
        if isinstance(value, Metric):
            paths = [path for path, metric in self.module_metrics.items() if metric is value]
            if not paths:
                raise ScriptError(
                    f"the metric logged as {name!r} is not part of the module: assign it to an "
                    "attribute in __init__ or setup"
                )
            self.logged.append((name, "metric", paths[0], 1))
        elif reduction in ("mean", *REDUCTIONS):
            self.logged.append((name, reduction, float(value), batch_size))
        else:
            raise ScriptError(
                f"{name!r} is logged with reduce_fx={reduction}: use mean, {', '.join(REDUCTIONS)},"
                " or a torchmetrics Metric"
            )

    def evaluate(self, model: Any, batch: Any, progress: Any) -> None:
        self.enter(model, progress, training=False)
        starts_shard = not self.records.batches
        if starts_shard:
            model.on_validation_epoch_start()
        # If an end-of-epoch hook exists, check on each shard's first batch that `validation_step`
        # changes no other attributes.
        before = (
            own_attributes(model)
            if starts_shard and self.overrides(model, "on_validation_epoch_end")
            else None
        )
        # Lists that start empty collect outputs for on_validation_epoch_end. Move their items into
        # `records`, so that they are merged across workers.
        lists = [name for name, value in vars(model).items() if is_empty_list(value)]
        call_step(model.validation_step, self.transfer(model, batch), 0)
        size = self.utilities.data.extract_batch_size
        logged = [
            (name, reduction, value, weight or size(batch))
            for name, reduction, value, weight in self.logged
        ]
        self.records.update(
            logged,
            {
                name: getattr(model, name)
                for name in lists
                if not is_empty_list(getattr(model, name))
            },
        )
        vars(model).update({name: [] for name in lists})
        if before and (changed := differences(before, own_attributes(model))):
            raise ScriptError(
                f"validation_step changes {list_names(changed)}, but on_validation_epoch_end would "
                "see only one worker's changes; use self.log, a torchmetrics Metric, or append to "
                "a list attribute that starts empty"
            )

    def summarize(self, metrics: Any, progress: Any) -> dict[str, Any]:
        has_hook = self.overrides(self.module, "on_validation_epoch_end")
        module = (
            self.script.state_of_rank_zero()["model"]
            if has_hook and self.script.has_ranks
            else self.module
        )
        self.enter(module, progress, training=False)
        results = reduce_logged(
            [entry for logged, _ in self.records.batches for entry in logged], self.module_metrics
        )
        if has_hook:
            module.trainer.callback_metrics = {
                name: torch.as_tensor(value) for name, value in results.items()
            }
            changed = end_validation(module, self.records, self.module_metrics)
            self.warn(
                "to track the best epoch, use training.best_by; these attributes set in "
                "on_validation_epoch_end may be lost before the next epoch",
                changed,
            )
        # `self.logged` now holds what `on_validation_epoch_end` logged, which takes precedence.
        return {
            metric_name(name): value
            for name, value in (results | reduce_logged(self.logged, self.module_metrics)).items()
        }


def is_empty_list(value: Any) -> bool:
    return isinstance(value, list) and not value


def call_step(step: Callable[..., Any], batch: Any, index: int) -> Any:
    return (
        step(batch)
        if len(inspect.signature(step).parameters) == 1 and not takes(step, "args")
        else step(batch, index)
    )


def takes_each_sample_once(sampler: Any, dataset: Any) -> bool:
    if (
        type(sampler) is data.DistributedSampler
        and sampler.num_replicas == torch.distributed.group.WORLD.size()
    ):
        return True
    return (
        type(sampler) in (data.SequentialSampler, data.RandomSampler)
        and len(sampler) == len(dataset)
        and not getattr(sampler, "replacement", False)
    )


def takes(function: Callable[..., Any], argument: str) -> bool:
    return argument in inspect.signature(function).parameters


def as_list(value: Any) -> list[Any]:
    return list(value) if isinstance(value, list | tuple) else [] if value is None else [value]


def with_replacement(name: str, text: str) -> str:
    return next(
        (
            f"{text} (use {replacement})"
            for pattern, replacement in REPLACEMENTS.items()
            if re.fullmatch(pattern, name)
        ),
        text,
    )

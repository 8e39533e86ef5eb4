"""Prepares the script's own Trainer as the *template* of which each rank gets a copy.

The template runs the start of the real `fit()` once: `prepare_data`, the `setup` hooks,
`configure_model`, and the loading of weights from `ckpt_path`. It then supplies the loaders, and
never trains. Each copy continues from there; see `TrainerLoop.start`.
"""

import contextlib
import functools
import sys
from collections.abc import Callable
from typing import Any

import torch

from convoy_worker.data.pipelines.stream import Stream
from convoy_worker.distributed.rank import Rank
from convoy_worker.frameworks.lightning import callbacks, hooks, loaders
from convoy_worker.frameworks.lightning.logger import JobLogger
from convoy_worker.frameworks.lightning.options import devices_per_node, node_count
from convoy_worker.frameworks.lightning.refusals import refuse_undivided_loader
from convoy_worker.frameworks.lightning.strategy import Hardware, SetupFinished, strategy_type
from convoy_worker.patches import replacing
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.script.script import Script
from convoy_worker.script.takeover import TrainerCall


class Template:
    def __init__(self, script: Script, call: TrainerCall) -> None:
        self.script = script
        self.call = call
        self.trainer = trainer = call.trainer
        self.module = hooks.uncompiled_module(script, call.arguments["model"])
        self.package = hooks.lightning_package(self.module)
        self.hardware = Hardware(devices_per_node(call), node_count(call), not script.is_main)
        hooks.check_training_step(self.module)
        trainer.loggers = [JobLogger(logger) for logger in trainer.loggers]
        trainer.profiler = self.package.profilers.PassThroughProfiler()
        own_strategy = trainer.strategy
        own_strategy.connect(self.module)
        self.attach_strategy(trainer, trainer.precision_plugin)
        # Whether a hook that may have selected the training samples has read the rank.
        self.depends_on_rank = False
        with trainer.strategy.reading_data():
            self.run_setup_hooks()
            self.training_loader = self.read_training_loader()
            self.check_use_of_rank()
            refuse_undivided_loader(script, call, self.training_loader)
            self.validation_loaders = self.read_validation_loaders()
        # The copies must not share Convoy's strategy.
        trainer._accelerator_connector.strategy = own_strategy
        self.disable_checkpoint_callbacks()
        if call.options.get("sync_batchnorm"):
            torch.nn.SyncBatchNorm.convert_sync_batchnorm(self.module)

    def attach_strategy(self, trainer: Any, precision_plugin: Any) -> None:
        strategy_type(self.package)().attach(trainer, self.hardware, precision_plugin)

    def run_setup_hooks(self) -> None:
        trainer = self.trainer
        states = self.package.trainer.states
        trainer.state.fn = states.TrainerFn.FITTING
        trainer.state.status = states.TrainerStatus.RUNNING
        trainer.training = True
        # `Tuner.lr_find` leaves this set.
        trainer.should_stop = False
        with contextlib.ExitStack() as undo:

            def prepare_data() -> None:
                """`fit()` has now attached the data module and the module's callbacks."""
                # SaveConfigCallback would write a file in its `setup`.
                trainer.callbacks = list(filter(is_kept, trainer.callbacks))
                for owner in [trainer.datamodule, self.module]:
                    if owner is None:
                        continue
                    undo.enter_context(hooks.prepared_data(self.script, owner))
                    undo.enter_context(replacing(owner, setup=self.seeded(owner.setup)))

            undo.enter_context(replacing(trainer._data_connector, prepare_data=prepare_data))
            # `fit()` itself would tear the Trainer down after the exception.
            with contextlib.suppress(SetupFinished):
                trainer._fit_impl(**self.call.arguments | {"model": self.module})

    def seeded(self, hook: Callable[..., Any]) -> Callable[..., Any]:
        """Makes a random split in `hook` the same as in the rest of the script."""

        @functools.wraps(hook)
        def run_seeded(*arguments: Any, **options: Any) -> Any:
            self.call.restore_generators()
            Rank.world.was_rank_read = False
            result = hook(*arguments, **options)
            self.depends_on_rank |= Rank.world.was_rank_read
            return result

        return run_seeded

    def request_loaders(self, loop: Any) -> Any:
        connector = sys.modules[type(self.trainer._data_connector).__module__]
        return self.seeded(connector._request_dataloader)(loop._data_source)

    def read_training_loader(self) -> Any:
        if not self.trainer.fit_loop._data_source.is_defined():
            raise loaders.no_data_error(self.script)
        found = self.request_loaders(self.trainer.fit_loop)
        if not loaders.is_loader(found):
            raise ScriptError(
                f"the training data must be one DataLoader, not a {type(found).__name__}",
                hint="join several datasets with ConcatDataset or StackDataset",
                code=Code.UNSUPPORTED_FEATURE,
            )
        # The copier then finds the dataset, shares it, and notices hooks that change it.
        self.trainer.fit_loop._data_source.instance = self.own_training_loader = found
        loader = loaders.replace_stream(self.script, self.call, found)
        loaders.require_batches(loader)
        return loader

    def check_use_of_rank(self) -> None:
        # Convoy divides the samples of a DistributedSampler itself.
        is_divided = hasattr(self.training_loader.sampler, "num_replicas")
        if isinstance(self.training_loader.dataset, Stream):
            is_divided = self.training_loader.dataset.findings.divides_by_rank
        if self.trainer.strategy.divides_data and self.depends_on_rank and not is_divided:
            self.script.refuse_unless_accepted(
                "global_rank",
                "setup() or train_dataloader() reads the rank, but runs only once, as rank 0. If "
                "it selects samples by rank, only rank 0's are used",
                "give the loader the whole dataset, and test for rank 0 with is_global_zero",
            )

    def read_validation_loaders(self) -> list[Any]:
        """The copies share these, unless each validates a part, which its hook may select."""
        loop = self.trainer.fit_loop.epoch_loop.val_loop
        found = self.request_loaders(loop) if self.trainer.enable_validation else None
        if found is None:
            self.trainer.limit_val_batches = 0
            return []
        if not self.trainer.strategy.divides_data:
            loop._data_source.instance = found
        combined_type = self.package.utilities.CombinedLoader
        combined = found if isinstance(found, combined_type) else combined_type(found)
        return list(combined.flattened)

    def only_validation_loader(self) -> Any:
        """For a script whose `evaluate` replaces the Trainer's validation. None if it has none."""
        loop = self.trainer.fit_loop.epoch_loop.val_loop
        if not loop._data_source.is_defined():
            return None
        found = self.request_loaders(loop)
        if found is not None and not isinstance(found, torch.utils.data.DataLoader):
            raise ScriptError(
                f"evaluate() needs one validation DataLoader, not a {type(found).__name__}",
                hint="join several datasets with ConcatDataset or StackDataset",
                code=Code.UNSUPPORTED_FEATURE,
            )
        return found

    def disable_checkpoint_callbacks(self) -> None:
        """They stay in the list, since hooks read `trainer.checkpoint_callback`."""
        hook_names = [name for name in vars(self.package.Callback) if name.startswith("on_")]
        for callback in callbacks.of_kind(self.trainer, "Checkpoint"):
            # The Trainer skips a hook that is not callable, except when it saves or loads.
            names = [name for name in hook_names if not name.endswith("_checkpoint")]
            vars(callback).update(dict.fromkeys(names))


def is_kept(callback: Any) -> bool:
    return callbacks.runs_in_steps(callback) or callbacks.is_kind(callback, "Checkpoint")

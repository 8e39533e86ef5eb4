"""Adapts a Lightning script that calls `Trainer.fit()` itself. Convoy intercepts that call, and
takes from it the module, the data and the training settings (the *recipe*).

There are two trainers here. `call.trainer` is the script's real Trainer, which is only read.
`self.trainer` is the stand-in that hooks see.

There are also two kinds of epoch. Lightning's is a *pass* over the training data, and Convoy's is
the interval between two evaluations. They differ only if the job uses `training.steps`. This class
then converts between them, so that hooks and schedulers still count passes.
"""

import dataclasses
from typing import Any

from convoy_worker.frameworks.lightning.adapter import Adapter
from convoy_worker.frameworks.lightning.choice import check_last_step
from convoy_worker.frameworks.lightning.discovery import Builders
from convoy_worker.frameworks.lightning.hooks import as_list, uncompiled_module
from convoy_worker.frameworks.lightning.loaders import is_loader
from convoy_worker.frameworks.lightning.recipe import LightningRecipe, devices_per_node, node_count
from convoy_worker.frameworks.lightning.refusals import refuse_undivided_loader
from convoy_worker.frameworks.lightning.unsupported import require_step_form
from convoy_worker.frameworks.recipe import Recipe
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.script.script import Script
from convoy_worker.script.takeover import TrainerCall
from convoy_worker.training.loss_form import uncompiled
from convoy_worker.training.progress import Progress, steps_of_trainer_epoch


class MainAdapter(Adapter):
    """The adapter for `python.main = true`, with which the script's `__main__` block runs. The
    script must have passed `check_loss_form`.
    """

    def __init__(self, script: Script, call: TrainerCall) -> None:
        self.call = call
        # The number of steps in a pass, or None if no conversion is made. `read_training_loader`
        # sets it when Convoy opens the dataset, which is before `model` and `optimizer` run.
        self.steps_per_pass: int | None = None
        super().__init__(script)
        # A module may derive the length of its schedule from these.
        self.trainer.accumulate_grad_batches = call.trainer.accumulate_grad_batches
        self.trainer.num_devices = devices_per_node(call)
        self.trainer.num_nodes = node_count(call)
        self.trainer.world_size = self.trainer.num_devices * self.trainer.num_nodes
        self.trainer.on_rank_read = self.check_rank_read

    def before_data_hook(self) -> None:
        # The rest of the script does the same, and so gets the same split.
        self.call.restore_generators()

    def check_rank_read(self, name: str) -> None:
        if self.trainer.world_size > 1:
            require_step_form(f"the script reads {name}")

    def find_builders(self) -> Builders:
        """Takes the module and the data from the arguments of `fit()`."""
        arguments = self.call.arguments
        module = uncompiled_module(self.script, arguments["model"])
        # `fit()` takes its training data from either of two arguments.
        training_data = only_loader(arguments.get("train_dataloaders"), "train_dataloaders")
        if training_data is None:
            training_data = arguments.get("datamodule")
        return Builders(
            module=lambda: module,
            data=lambda: training_data,
            validation_data=lambda: only_loader(
                arguments.get("val_dataloaders"), "val_dataloaders"
            ),
            syncs_batch_norm=False,
        )

    def read_training_loader(self, loader: Any) -> None:
        """Also compares the Trainer's settings with the spec, which needs the loader's batch size.
        That gives the length of a pass.
        """
        super().read_training_loader(loader)
        check_last_step(self.script, self.call, loader)
        refuse_undivided_loader(self.script, self.call, loader)
        module = uncompiled(self.call.arguments["model"])
        recipe = LightningRecipe(Recipe(self.script), self.call, module)
        steps_per_pass = recipe.declare(loader)
        if "steps" in self.script.training:
            self.steps_per_pass = steps_per_pass
            if steps_per_pass and loader.batch_size:
                # The spec may have another batch, as after a fork.
                devices = devices_per_node(self.call) * node_count(self.call)
                batches = steps_per_pass * self.call.trainer.accumulate_grad_batches * devices
                samples = batches * loader.batch_size
                self.steps_per_pass = steps_of_trainer_epoch(self.script.training, samples)

    def validation_dataset(self) -> Any:
        split = self.validation_split
        if split and split.loader is not None:
            training_size = self.script.loader_batch_size
            Recipe(self.script).check_validation_batch(split.loader.batch_size, training_size)
        return super().validation_dataset()

    def epoch_progress(self, progress: Progress) -> Progress:
        length = self.steps_per_pass
        if length is None:
            return progress
        return dataclasses.replace(
            progress,
            epoch=progress.step // length,
            ends_epoch=(progress.step + 1) % length == 0,
            steps_per_epoch=length,
        )

    def model(self, steps_per_epoch: int) -> Any:
        """Builds the module, and gives its stand-in trainer the counts that hooks expect."""
        steps_per_pass = self.steps_per_pass or steps_per_epoch
        module = super().model(steps_per_pass)
        trainer = module.trainer
        # Lightning counts batches, of which a step may have several.
        trainer.num_training_batches = steps_per_pass * trainer.accumulate_grad_batches
        if self.steps_per_pass:
            # Hooks expect the number of passes, not that of Convoy's epochs.
            trainer.max_epochs = self.call.options.get("max_epochs", -1)
        return module

    def optimizer(self, model: Any, steps: int) -> tuple[Any, list[dict[str, Any]]]:
        """Also converts intervals of passes into steps, if passes are not Convoy's epochs."""
        optimizer, schedulers = super().optimizer(model, steps)
        for options in schedulers:
            if self.steps_per_pass and options["interval"] == "epoch":
                options["interval"] = "step"
                options["frequency"] *= self.steps_per_pass
                options["steps_per_trainer_epoch"] = self.steps_per_pass
        return optimizer, schedulers


def only_loader(given: Any, name: str) -> Any:
    """Unwraps an argument of `fit()` to a DataLoader, a LightningDataModule or None."""
    loaders = as_list(given)
    if len(loaders) > 1 or not all(map(is_loader_or_data_module, loaders)):
        raise ScriptError(
            f"the argument {name} of fit() must be one DataLoader",
            hint="combine several datasets with ConcatDataset or StackDataset",
            code=Code.UNSUPPORTED_FEATURE,
        )
    return loaders[0] if loaders else None


def is_loader_or_data_module(value: Any) -> bool:
    return is_loader(value) or hasattr(value, "train_dataloader")

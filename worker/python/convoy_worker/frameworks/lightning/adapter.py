"""Presents a real Trainer to Convoy as a script in the "step" form.

The script's Trainer, or else a default one, becomes a `Template`, from which a `Schedule` derives
the spec's settings. `setup()` gives each rank a copy of it with its own module and callbacks, and
`step()` lets that copy's `TrainerLoop` take one step. Validation runs inside the step, so whatever
it changes is saved or rolled back with that step.
"""

import math
import os
import warnings
from typing import Any

from torch.utils import data

from convoy_worker.frameworks.batches import batches_per_pass, collate_in_batches
from convoy_worker.frameworks.copying import TrainerCopier
from convoy_worker.frameworks.lightning import hooks, loaders, migrations
from convoy_worker.frameworks.lightning.callbacks import ranking_callback
from convoy_worker.frameworks.lightning.default_trainer import (
    default_call,
    has_outside_data,
    remove_unusable_callbacks,
)
from convoy_worker.frameworks.lightning.rank_loaders import FirstDraws, LoopInLoader, TrainingLoader
from convoy_worker.frameworks.lightning.refusals import refuse_unsupported_settings
from convoy_worker.frameworks.lightning.schedule import Schedule
from convoy_worker.frameworks.lightning.settings import Settings
from convoy_worker.frameworks.lightning.state import trainer_state
from convoy_worker.frameworks.lightning.template import Template
from convoy_worker.frameworks.lightning.trainer_loop import TrainerLoop
from convoy_worker.frameworks.recipe import batch_count
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.ranks.libraries.fabric import keep_default_dtype_per_rank
from convoy_worker.script.script import Script
from convoy_worker.script.stated_batch import suggest_seed
from convoy_worker.script.takeover import TrainerCall
from convoy_worker.training.progress import Progress


def adapt(script: Script) -> None:
    """Adds the functions to `script`."""
    if call := script.trainer_call:
        refuse_unsupported_settings(script, call)
        suggest_seed()
    else:
        call = default_call(script)
        script.use_default_trainer(call)
    Adapter(script, call).install()


class Adapter:
    def __init__(self, script: Script, call: TrainerCall) -> None:
        self.script = script
        self.template = template = Template(script, call)
        if not script.is_main:
            remove_unusable_callbacks(script, template.trainer)
        if not template.hardware.is_distributed:
            # Convoy combines the values of the ranks itself.
            warnings.filterwarnings("ignore", "It is recommended to use `self.log.*sync_dist")
        if not isinstance(template.training_loader, loaders.DefaultLoader):
            script.loader_batch_size = template.training_loader.batch_size
        self.split = loaders.read_loader(script, call, template.training_loader)
        self.schedule = Schedule(template)
        self.settings = Settings(template)
        # The number of draws to take from the sampler in each pass, if not all.
        self.draws: int | None = None
        if script.is_main:
            self.schedule.declare()
            self.draws = self.schedule.draws_per_pass()
            self.shorten_passes()
        trainer = template.trainer
        # The job has applied these settings, or has refused them.
        vars(trainer).update(
            limit_train_batches=1.0, overfit_batches=0, reload_dataloaders_every_n_epochs=0
        )
        if not hasattr(trainer, "val_check_interval"):
            vars(trainer).update(val_check_interval=1.0, _val_check_time_interval=None)
        self.copier = TrainerCopier(
            script,
            {"trainer": trainer, "model": template.module, "datamodule": trainer.datamodule},
            shared=[*trainer.loggers, *template.validation_loaders],
        )
        keep_default_dtype_per_rank()
        os.register_at_fork(after_in_child=self.remove_progress)

    def install(self) -> None:
        script = self.script
        script.functions.update(setup=self.setup, step=self.step)
        script.load_loss_form = migrations.continue_job
        script.select_evaluated = lambda state: state["model"]
        script.wants_to_stop = lambda state: state["driver"].wants_to_stop
        if not has_outside_data(script):
            self.install_data()
        if has_outside_data(script) or "evaluate" in script.functions:
            self.install_own_evaluation()
        else:
            self.install_validation()

    def install_data(self) -> None:
        script = self.script
        collate = collate_in_batches(script, self.split.collate, self.schedule.batches_per_shard)
        script.functions.update(dataset=lambda: self.split.dataset, collate=collate)
        # The Trainer has this data.
        script.functions.pop("validation_dataset", None)
        script.functions.pop("validation_collate", None)
        if script.has_sampler:
            script.functions.setdefault("sampler", self.sampler)

    def install_validation(self) -> None:
        script = self.script
        if "metrics" in script.functions or "summarize" in script.functions:
            raise ScriptError(
                "metrics() and summarize() need evaluate(model, batch, metrics)",
                hint="define it, or keep the metrics in the LightningModule",
            )
        script.step_metrics = self.step_metrics
        script.sample_metrics = lambda state: state["driver"].validation.sample_metrics()
        script.step_validation_samples = self.schedule.validation_samples()
        lengths = map(batch_count, self.template.validation_loaders)
        script.has_uncounted_validation = None in lengths
        if not script.step_validation_samples and ranking_callback(self.template.trainer):
            # A metric of the training selects the best epoch.
            script.step_validation_samples = len(self.split.dataset)

    def install_own_evaluation(self) -> None:
        """Convoy loads the validation batches, and passes them to the script's `evaluate`."""
        functions = self.script.functions
        has_step = hooks.overrides(self.template.module, "validation_step")
        if has_step and "evaluate" not in functions:
            raise ScriptError(
                "validation_step() can't get the batches of the spec's [data]",
                hint="define evaluate(model, batch), or give the module its own DataLoaders",
                code=Code.UNSUPPORTED_FEATURE,
            )
        functions.setdefault("evaluate", lambda _model, _batch: None)
        loader = None if has_outside_data(self.script) else self.template.only_validation_loader()
        if loader is not None:
            functions["validation_dataset"] = lambda: loader.dataset
            functions["validation_collate"] = lambda samples: loader.collate_fn(samples)

    def step_metrics(self, state: dict[str, Any]) -> dict[str, float] | None:
        metrics: dict[str, float] | None = state["loop"].metrics
        if metrics is None and not self.script.is_main:
            # The epoch's last step was skipped, but such a job needs an evaluation for each epoch.
            return {self.script.training.get("best_by", "loss"): math.nan}
        return metrics

    def remove_progress(self) -> None:
        self.template.trainer.fit_loop = LoopInLoader()

    def shorten_passes(self) -> None:
        if self.draws is None:
            return
        if self.split.is_ordered or self.template.trainer.overfit_batches:
            # Every epoch has the same samples.
            subset = data.Subset(self.split.dataset, range(self.draws))
            self.split = loaders.Split(subset, self.split.collate, is_ordered=True)
            self.draws = None
        self.schedule.recipe.declare("python.sampler", True)

    def sampler(self, dataset: Any) -> Any:
        sampler = loaders.training_sampler(self.split, dataset)
        if self.draws is None:
            return sampler
        return FirstDraws(sampler, self.draws)

    def setup(self) -> dict[str, Any]:
        copies = self.copier.copy()
        trainer = copies["trainer"]
        self.template.attach_strategy(trainer, self.settings.precision_plugin(trainer))
        self.schedule.follow_spec(trainer)
        length = batches_per_pass(self.script, self.schedule.batches_per_shard)
        if self.schedule.first_step:
            # The data's short step is then not the one that ends the Trainer's epoch.
            length = self.script.steps_per_pass * self.schedule.batches_per_shard
        # See `TrainerLoop.divide_accumulation`.
        own_length = math.ceil(
            length * trainer.accumulate_grad_batches / self.schedule.accumulation
        )
        loader = TrainingLoader(self.template.own_training_loader, own_length)
        trainer.fit_loop._data_source.instance = loader
        driver = TrainerLoop(trainer, self.schedule, length)
        driver.start()
        return trainer_state(trainer, self.copier) | {"driver": driver}

    def step(self, state: dict[str, Any], batches: Any, progress: Progress) -> Any:
        driver = state["driver"]
        if has_outside_data(self.script):
            batches = [batches]
        result = driver.step(state["loop"], batches, progress)
        if driver.wants_to_stop and not self.script.is_main and progress.step < progress.steps:
            raise ScriptError(
                "the module stops the training, which a job without python.main can't do",
                hint="use training.patience, or call Trainer.fit() and set python.main = true",
                code=Code.UNSUPPORTED_FEATURE,
            )
        return result

"""A *runner* holds one worker's copy of a user's script, with its model and data. The Rust engine
drives training through this class.

The base class handles what all scripts share: importing, loading data and evaluating. `LossRunner`
implements training with one model per worker. `RankRunner`, for `python.ranks`, has one per data
shard (a fixed part of the batch), which acts as a `torch.distributed` *rank*.

Construction has two stages, because the job's length depends on the size of the dataset. Rust calls
`__init__`, plans the job from `sample_counts`, and then calls `build`, which sets the remaining
attributes. Many methods only forward a call, since Rust reaches the data and the evaluation through
this class.
"""

import contextlib
import platform
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from convoy_worker.data.datasets import BatchSource, Datasets
from convoy_worker.data.fork_hazards import refuse_fork_hazards
from convoy_worker.data.loading import Loader
from convoy_worker.data.pipelines.stream import used_columns
from convoy_worker.data.read_ahead import ReadAhead
from convoy_worker.data.sample_check import Rules, SampleCheck
from convoy_worker.data.sampler import Sampler
from convoy_worker.data.trial_loaders import TrialLoaders
from convoy_worker.objects.attributes import Attributes
from convoy_worker.process import versions
from convoy_worker.process.errors import Code, ScriptError, explaining_memory
from convoy_worker.process.lifecycle import importing_torch
from convoy_worker.process.warning_log import WarningLog
from convoy_worker.script.original_loop import refuse_other_batches
from convoy_worker.script.refusals import Refusals
from convoy_worker.script.script import Adapt, Script
from convoy_worker.script.seeding import Seeder
from convoy_worker.script.sources import Sources
from convoy_worker.script.stated_batch import declare_stated_batch, suggest_training_keys
from convoy_worker.state.sharded_optimizer import replace_sharded_optimizer
from convoy_worker.tensors.compilation import never_run_uncompiled, report_compilations
from convoy_worker.tensors.gpu import digest_on
from convoy_worker.tensors.kernel_settings import KernelSettings
from convoy_worker.tensors.packing import Tensors
from convoy_worker.training import kept_metrics
from convoy_worker.training.batch_loading import BatchLoading
from convoy_worker.training.check_files import CheckFiles
from convoy_worker.training.evaluation import Evaluation
from convoy_worker.training.finite_weights import FiniteState
from convoy_worker.training.loss_form import split_result
from convoy_worker.training.progress import Progress, steps_of_trainer_epoch
from convoy_worker.training.reports import save_images

AUTOCAST_TYPES = {"bf16": torch.bfloat16, "f16": torch.float16}


class Runner(CheckFiles, BatchLoading, ABC):
    def __init__(
        self,
        spec: dict[str, Any],
        on_gpu: bool,
        classes: int | None,
        data_shards: int,
    ) -> None:
        """Imports the script. `classes` (the number of classes) is given only if the data comes
        from Convoy's own readers. Call `open_data` next.
        """
        self.note_command(spec)
        self.python = spec["python"]
        self.training = spec["training"]
        self.data_shards = self.training["data_shards"] = data_shards
        # Whether `SampleCheck` goes on comparing samples after its first comparison.
        self.keeps_comparing = spec.get("checks", {}).get("recompute_every_steps") != 0
        self.is_bitwise = self.training["reproducibility"] == "bitwise"
        self.device = torch.device("cuda:0" if on_gpu else "cpu")
        self.kernels = KernelSettings(self.training, self.device)
        # Turning on deterministic mode imports torch's compiler, which is another large import.
        with importing_torch():
            self.kernels.apply()
        if on_gpu:
            torch.cuda.init()
        self.seeder = Seeder(self.training["seed"])
        # The values that a script's functions receive if they have a parameter of that name.
        provided = {
            "epochs": self.training["epochs"],
            "global_batch": self.training["global_batch"],
            "device": self.device,
        }
        if classes:
            provided["classes"] = classes
        path = Path(self.python["script"]).absolute()
        self.warning_log = WarningLog()
        self.refusals = Refusals(self.python.get("accept", []))
        self.join_world(path)
        replace_sharded_optimizer(path, self.warning_log.warn)
        self.seeder.seed("import")
        # Fingerprints all code that is imported from here until `complete`, in `build`.
        self.sources = Sources(self.warning_log.warn)
        self.script = Script(path, spec, provided, self.warning_log, self.refusals)

    def open_data(self, adapt: Adapt) -> None:
        """`adapt` adds the functions of a Trainer; see `frameworks.selection`."""
        data_shards = self.data_shards
        self.script.complete(adapt)
        self.script.notes += versions.PYTHON.notes(platform.python_version())
        self.script.notes += versions.TORCH.notes(torch.__version__)
        if not self.script.is_main:
            suggest_training_keys(self.script)
        self.adapt_script()
        self.datasets = Datasets(self.script, self.seeder)
        self.sampler = None
        if self.script.has_sampler:
            self.sampler = Sampler(self.script, self.datasets.training, self.training, data_shards)
        # Scripts with ranks or a sampler tend to rely on the batch size in their code, so have
        # `convoy new` write it into the spec. With `python.main`, the adapter takes it from the
        # script's Trainer instead.
        if not self.script.is_main:
            relies_on_batch = self.script.has_ranks or self.sampler is not None
            declare_stated_batch(self.script, data_shards, is_needed_early=relies_on_batch)

    @abstractmethod
    def join_world(self, script: Path) -> None:
        """Initialises `torch.distributed`, before the script is imported."""

    @abstractmethod
    def adapt_script(self) -> None:
        """The subclass's own setup. Runs after the import, before any function of the script."""

    @abstractmethod
    def build_model(self) -> dict[str, Any]:
        """Builds the model and optimizer. Returns named objects to add to `self.attributes`."""

    @abstractmethod
    def build_state(self) -> list[Tensor]:
        """Runs after the loaders are forked. Returns the tensors that every step all-reduces."""

    @abstractmethod
    def trained_sizes(self) -> list[int]:
        """The number of elements of each parameter that is in an optimizer."""

    @abstractmethod
    def model_tensors(self) -> Tensors:
        """All parameters and buffers, named as in a checkpoint."""

    @abstractmethod
    def optimizer_tensors(self) -> Tensors:
        """The optimizers' moments, named for a message."""

    @abstractmethod
    def own_tensors(self, is_new: bool) -> Tensors:
        """The other tensors that the script keeps in the state, named for a message. `is_new`
        means that no step has run.
        """

    @abstractmethod
    def monitors(self) -> list[str]:
        """The validation metrics that schedulers such as `ReduceLROnPlateau` follow."""

    @abstractmethod
    def state_tensors(self, engine: str) -> Tensors:
        """The training state as named tensors. `engine` is Rust's part, to be stored with it."""

    @abstractmethod
    def load_state(self, tensors: Tensors, is_fork: bool) -> str:
        """The inverse of `state_tensors`; returns `engine`. After a `StateMismatch`, nothing has
        changed. A *fork* is a new job that starts from another job's checkpoint, but keeps its own
        optimizer settings and schedules.
        """

    @abstractmethod
    def extra_state_names(self) -> list[str]:
        """The names of the entries in the model's `state_dict` that are not tensors."""

    @abstractmethod
    def roll_back(self) -> None:
        """Undoes what an interrupted step did to the state."""

    @abstractmethod
    def train_without_peers(self) -> None:
        """Prepares for the single-process trial of `convoy new` and `convoy validate`, in which
        Rust runs only the first data shard and there are no other workers.
        """

    @abstractmethod
    def run_in_eval_mode(
        self, function: Callable[[Any], Any], shard: int, seed: tuple[object, ...]
    ) -> Any:
        """Calls `function` with the first argument of the script's `evaluate`. Leaves the buffers
        and *flags* (each module's `training` and each parameter's `requires_grad`) unchanged.
        With ranks, `shard` selects the rank to run on. `seed` holds the arguments of `Seeder.seed`.
        """

    @abstractmethod
    def finish_epoch(self, steps: int, metrics: dict[str, float]) -> None:
        """Receives the results of the evaluation after `steps` steps."""

    def has_ranks(self) -> bool:
        return self.script.has_ranks

    def sample_counts(self) -> list[int]:
        """The numbers of training and validation samples. A sampler decides the first, if any."""
        return [
            self.sampler.draws if self.sampler else self.datasets.samples,
            self.datasets.validation_samples,
        ]

    def step_validation_samples(self) -> int:
        """0 unless the script validates inside its steps."""
        return self.script.step_validation_samples if self.script.step_metrics else 0

    def has_uncounted_validation(self) -> bool:
        return self.script.has_uncounted_validation

    def used_columns(self, source: int, is_training: bool) -> list[str] | None:
        """The Parquet columns that the script reads of a source of raw samples. None means all."""
        return used_columns(self.script, source, is_training)

    def set_pass(self, steps: int, last_shard_sizes: list[int]) -> None:
        if self.script.epoch_samples and "steps" in self.training:
            # Such a job has only full steps, and the Trainer counts its own epochs.
            steps = steps_of_trainer_epoch(self.training, self.script.epoch_samples)
        self.script.steps_per_pass = steps
        self.script.last_shard_sizes = last_shard_sizes

    def build(
        self, steps_per_epoch: int, steps: int, loader_processes: int, size_hint: str | None
    ) -> list[Tensor]:
        """Builds the model, the evaluation and the loaders. Returns the tensors that every step
        all-reduces. `size_hint` is text about the shards' sizes, to add to a script's shape errors.
        """
        script = self.script
        datasets = self.datasets
        datasets.size_hint = size_hint
        self.steps_per_epoch = script.provided["steps_per_epoch"] = steps_per_epoch
        self.steps = script.steps = steps
        refuse_other_batches(script, datasets.training, self.sample_counts()[0])
        self.cover_hook_files()
        roots = self.build_model()
        script.command_line.refuse_if_unread(script.refuse_unless_accepted)
        self.evaluation = Evaluation(script, self.device)
        # Apply the kernel settings again, since the script may have changed them.
        self.kernels.apply()
        self.kernels.warn_if_slow(script.warn)
        report_compilations()
        if self.is_bitwise:
            never_run_uncompiled()
        modules = script.modules()
        dataset_roots = {"dataset": datasets.training, "validation_dataset": datasets.validation}
        dataset_roots.update(script.decode_roots)
        # The script's Python objects. They are searched for random generators to seed, and the
        # reproducibility checks watch them for changes.
        self.attributes = Attributes({**roots, **dataset_roots}, modules)
        self.attributes.skipped_ids.update(map(id, script.ignored_objects))
        self.seeder.find_generators(self.attributes)
        rules = Rules(self.is_bitwise, self.keeps_comparing)
        self.sources.complete()
        refuse_fork_hazards(dataset_roots, script)
        sample_check = SampleCheck(datasets, modules, rules, self.warning_log.warn)
        # This forks the loader processes, which inherit the datasets and the seeder as they are
        # now. `ReadAhead` starts a thread, so it must come afterwards.
        self.loader = Loader(sample_check.load, loader_processes)
        self.trial_loaders = TrialLoaders(datasets) if TrialLoaders.are_requested else None
        self.read_ahead = ReadAhead(self.device)
        reduced = self.build_state()
        self.finite_state = FiniteState(self.model_tensors(), self.own_tensors(is_new=True))
        return reduced

    def weight_bytes(self) -> int:
        return sum(tensor.nbytes for tensor in self.model_tensors().values())

    def prepare_checkpoint(self, steps: int) -> None:
        """Runs before each checkpoint. Raises if the state has become NaN or infinite."""
        if self.hook_copies:
            self.hook_copies.update()
        self.finite_state.weights.check(self.model_tensors(), steps)
        is_accepted = "not_finite_state" in self.refusals.accepted
        own = {} if is_accepted else self.own_tensors(is_new=False)
        self.finite_state.check_others(self.optimizer_tensors(), own, steps)

    def warn(self, code: str, headline: str, hints: list[str]) -> None:
        self.warning_log.warn(Code(code), headline, *hints)

    def refusal(self) -> str | None:
        error = self.refusals.error()
        return error.diagnostic_json() if error else None

    def enforce_refusals(self) -> None:
        self.refusals.enforce()

    def digest(self, tensors: Iterable[Tensor]) -> str:
        return digest_on(self.device, tensors)

    def digest_state(self, tensors: Tensors) -> str:
        """Hashes the result of `state_tensors`, ignoring the names."""
        return self.digest(tensors.values())

    def ends_pass(self, progress: Progress) -> bool:
        """With `training.steps`, an epoch is not a pass over the data."""
        if "steps" not in self.training:
            return progress.ends_epoch
        return (progress.step + 1) % (self.script.steps_per_pass or self.steps_per_epoch) == 0

    def progress(self, step: int) -> Progress:
        """The script's `progress` argument during `step`. The last epoch may be shorter."""
        length = self.steps_per_epoch
        ends_epoch = (step + 1) % length == 0 or step + 1 == self.steps
        return Progress(
            step, step // length, ends_epoch, self.steps, length, self.training["epochs"]
        )

    def autocast(self) -> contextlib.AbstractContextManager[Any]:
        dtype = AUTOCAST_TYPES.get(self.training["precision"])
        return torch.autocast(self.device.type, dtype) if dtype else contextlib.nullcontext()

    def begin_evaluation(self, steps: int) -> None:
        """Starts the evaluation after `steps` steps. Rust then calls `evaluate` for each batch and
        `export_evaluation`, gathers all workers' exports, and calls `merge_evaluations` on each.
        """
        # The evaluation gets the progress of the last step that was completed.
        self.script.provided["progress"] = self.progress(max(steps - 1, 0))
        self.choose_evaluation_files(steps)
        self.evaluation.begin()

    def evaluate(self, source: BatchSource, shard: int, first_sample: int, samples: int) -> None:
        """Adds a validation batch to the evaluation. `first_sample`, its position in the validation
        set, determines its seed, which is thus the same on any worker and in every epoch.
        """
        batch = self.fetch(source)
        self.evaluation.enter_shard(shard)
        with self.evaluation_files(), explaining_memory(self.evaluation_memory_cure(samples)):
            results = self.run_in_eval_mode(
                lambda model: self.call_evaluate(model, batch), shard, ("evaluate", first_sample)
            )
        self.kernels.check_allocations()
        self.evaluation.add(results, samples)

    def evaluation_memory_cure(self, samples: int) -> str:
        return (
            f"the evaluation ran out of memory, so let {self.script.terms.evaluate} compute its "
            f"batch of {samples} samples in smaller parts, or keep less of each batch's output"
        )

    def report(self, steps: int) -> None:
        """Runs the script's `report` after `steps` steps."""

        def call_report(model: Any) -> Any:
            with torch.no_grad(), self.autocast():
                return self.script.call("report", model, self.progress(max(steps - 1, 0)))

        images = self.run_in_eval_mode(call_report, shard=0, seed=("report",))
        save_images(images, steps, self.warning_log.warn)

    def call_evaluate(self, model: Any, batch: Any) -> Any:
        """A script without `evaluate` gets its mean loss as the only metric."""
        script = self.script
        with torch.no_grad(), self.autocast():
            if "evaluate" in script.functions:
                return script.call("evaluate", model, batch)
            loss, _ = split_result(script.call("loss", model, batch, script.provided["progress"]))
            return {"loss": mean_of(loss)}

    def export_evaluation(self) -> Tensor:
        return self.evaluation.export()

    def merge_evaluations(self, exports: list[Tensor]) -> list[tuple[str, float]]:
        self.seeder.seed("summarize")
        with self.evaluation_files():
            results = self.evaluation.merge(exports)
        self.check_monitors(list(results))
        return list(results.items())

    def choose_metrics(self, names: list[str], max_count: int, max_bytes: int) -> list[str]:
        chosen = kept_metrics.choose(self.script, names, self.monitors(), max_count, max_bytes)
        self.metric_names = chosen
        return chosen

    def save_metrics(self, steps: int, metrics: list[tuple[str, float]]) -> None:
        # `convoy finish` needs these files for every script with a Trainer.
        if self.script.is_main or any(name not in self.metric_names for name, _ in metrics):
            kept_metrics.save(self.script, steps, self.progress(steps - 1).epoch, dict(metrics))

    def check_monitors(self, names: list[str]) -> None:
        for monitor in self.monitors():
            if monitor not in names:
                if names:
                    cure = f'set its "monitor" to one of {", ".join(names)}'
                else:
                    cure = "give the script validation data"
                raise ScriptError(
                    f"the scheduler monitors the metric {monitor!r}, which is not measured",
                    hint=cure,
                )


def mean_of(loss: Any) -> Any:
    return loss.float().mean() if isinstance(loss, Tensor) and loss.ndim == 1 else loss

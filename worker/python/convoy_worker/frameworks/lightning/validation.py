"""Runs the Trainer's validation loop on a rank, and reads the metrics that it leaves."""

import contextlib
import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import torch.distributed as dist
from torch import Tensor
from torch.utils._pytree import tree_leaves

from convoy_worker.distributed.rank import Rank
from convoy_worker.frameworks.lightning.names import metric_name
from convoy_worker.frameworks.lightning.state import find_metrics, forget_validation
from convoy_worker.frameworks.lightning.strategy import exchanging_logs
from convoy_worker.patches import replacing
from convoy_worker.script.hooks import COUNTED_SAMPLES
from convoy_worker.script.script import Script

# The batches of each loader in a validation that only shows which metrics there are.
SAMPLED_BATCHES = 2
REDUCTIONS: dict[str, Callable[[list[float]], float]] = {"sum": sum, "min": min, "max": max}


class Validation:
    def __init__(self, script: Script, trainer: Any, monitor: str | None) -> None:
        """`monitor` is the metric that selects the best epoch. Training may log it too."""
        self.script = script
        self.trainer = trainer
        self.loop = trainer.fit_loop.epoch_loop.val_loop
        self.monitor = monitor
        # The names that the current step's validation has logged; None if it has had none.
        self.names: list[str] | None = None
        # The torchmetrics objects that this validation has updated.
        self.updated: list[Any] = []
        self.has_batches = False
        # The samples that this rank has validated in the current step, if the data has no length.
        self.samples = 0

    def loaders(self) -> list[Any]:
        combined = self.loop._combined_loader
        return [] if combined is None else list(combined.flattened)

    def open_loaders(self) -> None:
        with self.trainer.strategy.reading_data():
            self.loop.setup_data()
            own_part = (self.trainer.world_size, self.trainer.global_rank)
        for loader in self.loaders():
            sampler = getattr(loader, "sampler", None)
            part = (getattr(sampler, "num_replicas", 1), getattr(sampler, "rank", 0))
            if part not in (own_part, (1, 0)):
                self.script.refuse_unless_accepted(
                    "validation_sampler",
                    f"the {type(sampler).__name__} of a validation loader was built for rank 0, so "
                    "the metrics cover only that rank's samples",
                    "remove the sampler, since the Trainer adds one where it is needed",
                )

    @contextlib.contextmanager
    def on_all_samples(self) -> Iterator[None]:
        """For a rank that has to validate without the others."""
        with (
            replacing(self.trainer.strategy, divides_data=False),
            replacing(self.loop, _combined_loader=None, _max_batches=[]),
        ):
            self.open_loaders()
            yield

    def before_batch(self, batch: Any) -> None:
        if self.trainer.sanity_checking:
            return
        self.script.note_validation_batch()
        if not self.has_batches:
            # As in DDP, this follows the hooks that may swap in an average of the weights.
            self.trainer.strategy.share_buffers()
        self.has_batches = True
        if self.script.has_uncounted_validation:
            self.samples += batch_size(batch)

    @contextlib.contextmanager
    def watching(self, is_short: bool) -> Iterator[None]:
        """Surrounds code that may run the validation loop."""
        self.has_batches = False
        counts = [(metric, metric._update_count) for _, metric in find_metrics(self.trainer)]
        with contextlib.ExitStack() as stack:
            stack.enter_context(self.trainer.strategy.reading_data())
            if is_short:
                stack.enter_context(self.without_processes())
                batches = [min(count, SAMPLED_BATCHES) for count in self.loop._max_batches]
                stack.enter_context(replacing(self.loop, _max_batches=batches))
            yield
        if self.has_batches:
            results = self.loop._results
            logged = [result for result in results.values() if result.meta.on_epoch]
            self.names = [results._forked_name(result, False)[0] for result in logged]
            self.updated = [metric for metric, count in counts if metric._update_count != count]
        forget_validation(self.trainer)

    @contextlib.contextmanager
    def without_processes(self) -> Iterator[None]:
        """Starting a loader's processes takes longer than reading a few batches."""
        with contextlib.ExitStack() as stack:
            for loader in self.loaders():
                if getattr(loader, "num_workers", 0):
                    stack.enter_context(replacing(loader, num_workers=0))
                    stack.enter_context(replacing(loader, timeout=0))
            yield

    @contextlib.contextmanager
    def keeping_results_whole(self) -> Iterator[None]:
        """If every rank has seen all samples, a later `compute` must not add up their counts."""
        with contextlib.ExitStack() as stack:
            for metric in [] if self.trainer.strategy.divides_data else self.updated:
                stack.enter_context(replacing(metric, distributed_available_fn=lambda: False))
            yield

    def take_metrics(self, ends_epoch: bool) -> dict[str, float] | None:
        """The step's metrics, or None if it has none."""
        names, self.names = self.names, None
        samples, self.samples = self.samples, 0
        self.updated = []
        if names is None and (self.trainer.enable_validation or not ends_epoch):
            return None
        values = self.trainer._logger_connector._callback_metrics
        metrics = {}
        monitors = [self.monitor] if self.monitor else []
        for name in sorted(names or []) + monitors:
            value = values.get(name)
            if isinstance(value, Tensor) and value.numel() == 1:
                metrics[metric_name(name)] = float(value)
        if samples:
            metrics[COUNTED_SAMPLES] = samples
        return metrics

    def sample_metrics(self) -> dict[str, float]:
        """Validates a few batches before training. The Trainer would not, so hooks may fail."""
        if self.trainer.enable_validation:
            self.trainer.validating = True
            with contextlib.suppress(Exception), self.watching(is_short=True):
                self.loop.run()
            self.trainer.training = True
        placeholder = {metric_name(self.monitor): 0.0} if self.monitor else {}
        return placeholder | (self.take_metrics(ends_epoch=True) or {})


def batch_size(batch: Any) -> int:
    """The length of the first tensor or array in `batch`, or 1 if it has none."""
    for leaf in tree_leaves(dict(batch) if isinstance(batch, Mapping) else batch):
        if getattr(leaf, "ndim", 0):
            return len(leaf)
    return 1


def merge_training_results(trainer: Any) -> None:
    """Makes what the ranks of a script for one device have logged in this epoch the values of whole
    batches. Callbacks and schedulers then take the same decisions on all ranks.
    """
    results = trainer.fit_loop.epoch_loop._results
    latest = trainer._logger_connector._callback_metrics
    own: dict[tuple[str, str], float] = {}
    reductions = {}
    for key, result in results.items():
        if result.is_tensor and result.meta.on_epoch and not result.has_reset:
            own["total", key] = float(result.value)
            reductions[key] = REDUCTIONS.get(result.meta.reduce_fx.__name__, sum)
            own["samples", key] = float(vars(result).get("cumulated_batch_size", 0))
    for name, value in latest.items():
        if isinstance(value, Tensor) and value.ndim == 0 and value.is_floating_point():
            own["latest", name] = float(value)
    for (kind, key), values in gather_numbers(own).items():
        if kind == "latest":
            latest[key] = latest[key].new_tensor(sum(values) / len(values))
            continue
        result = results[key]
        result._computed = None
        if kind == "total":
            result.value = result.value.new_tensor(reductions[key](values))
        elif result.meta.is_mean_reduction:
            result.cumulated_batch_size = result.cumulated_batch_size.new_tensor(sum(values))


def averaging_final_results(trainer: Any) -> contextlib.AbstractContextManager[None]:
    """Averages over the ranks what `on_train_epoch_end` logs, before any callback monitors it. Such
    a value is usually the mean of a list that has only the rank's own samples.
    """
    hook = trainer.lightning_module.on_train_epoch_end
    results = trainer.fit_loop.epoch_loop._results

    def run_and_average() -> None:
        hook()
        own = {
            key: float(result.value)
            for key, result in results.items()
            if result.is_tensor and result.meta.fx == "on_train_epoch_end"
        }
        for key, values in gather_numbers(own).items():
            results[key]._computed = None
            results[key].value = results[key].value.new_tensor(sum(values) / len(values))

    return replacing(trainer.lightning_module, on_train_epoch_end=run_and_average)


def gather_numbers(own: dict[Any, float]) -> dict[Any, list[float]]:
    """For each key of this rank, the numbers of all ranks that have it."""
    # The size of a pickle would depend on which keys are one object, which a restore changes.
    keys = sorted(own)
    message = (json.dumps(keys), [own[key] for key in keys])
    messages: list[Any] = [None] * Rank.world.size
    with exchanging_logs():
        dist.all_gather_object(messages, message)
    by_rank = []
    for text, numbers in messages:
        rank_keys = [tuple(key) if isinstance(key, list) else key for key in json.loads(text)]
        by_rank.append(dict(zip(rank_keys, numbers, strict=True)))
    return {key: [numbers[key] for numbers in by_rank if key in numbers] for key in own}

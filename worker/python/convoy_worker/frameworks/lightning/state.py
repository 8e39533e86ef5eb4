"""Builds the state of a rank, and saves what the Trainer's loops keep between steps."""

import builtins
import dataclasses
import sys
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import torch
from torch import Tensor
from torchmetrics import Metric

from convoy_worker.frameworks.callback_state import CallbackState
from convoy_worker.frameworks.copying import TrainerCopier
from convoy_worker.frameworks.lightning.callbacks import runs_in_steps
from convoy_worker.training.logged_values import RESERVED_NAMES, curve_name

# A time, and the record of the constructor's arguments.
IGNORED = ("trainer._last_val_time", "trainer.convoy_options")
# The attributes of a logged result that hold its numbers. Not every result has all of them.
RESULT_VALUES = ("value", "cumulated_batch_size", "_forward_cache", "_computed", "_update_count")


def trainer_state(trainer: Any, copier: TrainerCopier) -> dict[str, Any]:
    """The dict that `setup()` returns, for a Trainer that has run `on_train_start`. The rest of the
    script loads a checkpoint into its own Trainer through this too.
    """
    forget_validation(trainer)
    callbacks = list(filter(runs_in_steps, trainer.callbacks))
    parts = {"scheduler_configs": trainer.lr_scheduler_configs}
    if trainer.datamodule is not None:
        parts["datamodule"] = trainer.datamodule
    # `LoopState` saves the GradScaler, whose attributes differ once it has been loaded.
    constants = {} if trainer.scaler is None else {"scaler": trainer.scaler}
    return {
        "model": trainer.lightning_module,
        "optimizers": list(trainer.optimizers),
        "schedulers": [config.scheduler for config in trainer.lr_scheduler_configs],
        "callbacks": CallbackState(copier, trainer, callbacks, parts, constants, IGNORED),
        "loop": LoopState(trainer),
    }


def forget_validation(trainer: Any) -> None:
    """Drops the caches that a new rank would lack."""
    trainer.fit_loop.epoch_loop.val_loop._results.clear()
    # This one is keyed by addresses.
    trainer.lightning_module._metric_attributes = None


class LoopState:
    """The loops' counters, the logged values and the GradScaler. Numbers are stored as plain
    values, in which the checks tolerate differences, since scripts log durations too.
    """

    def __init__(self, trainer: Any) -> None:
        self.trainer = trainer
        # The metrics of the latest step, or None if it did not validate.
        self.metrics: dict[str, float] | None = None
        # How many of a fork's changes of the batches the counters already follow.
        self.batch_changes = 0
        # The logged names that the job's curves don't show, by the names of those curves.
        self.own_names: dict[str, str] = {}

    def record_names(self, names: Iterable[str]) -> None:
        """The loggers get the values under these names in the rest of the script."""
        for name in names:
            curve = curve_name(name)
            if curve and (curve != name or curve in RESERVED_NAMES):
                # Saved states share the old dict.
                self.own_names = self.own_names | {curve: name}

    def progress_trackers(self) -> list[Any]:
        epoch_loop = self.trainer.fit_loop.epoch_loop
        return [
            self.trainer.fit_loop.epoch_progress,
            epoch_loop.batch_progress,
            epoch_loop.scheduler_progress,
            epoch_loop.automatic_optimization.optim_progress,
            epoch_loop.manual_optimization.optim_step_progress,
            epoch_loop.val_loop.batch_progress,
        ]

    def plain_attributes(self) -> list[tuple[Any, str]]:
        fit_loop = self.trainer.fit_loop
        return [
            (fit_loop, "max_batches"),
            (fit_loop, "_skip_backward"),
            (fit_loop.epoch_loop, "_batches_that_stepped"),
            (self.trainer._logger_connector, "_current_fx"),
            (self.trainer._logger_connector, "_first_loop_iter"),
            (self, "metrics"),
            (self, "own_names"),
        ]

    def metric_dicts(self) -> list[dict[str, Any]]:
        connector = self.trainer._logger_connector
        return [
            connector._callback_metrics,
            connector._logged_metrics,
            connector._progress_bar_metrics,
        ]

    def state_dict(self) -> dict[str, Any]:
        results = self.trainer.fit_loop.epoch_loop._results
        return {
            "progress": [tracker.state_dict() for tracker in self.progress_trackers()],
            "attributes": [getattr(owner, name) for owner, name in self.plain_attributes()],
            "metrics": [as_numbers(metrics) for metrics in self.metric_dicts()],
            "results": {key: self.describe_result(result) for key, result in results.items()},
            "precision": self.trainer.precision_plugin.state_dict(),
            "batch_changes": self.batch_changes,
        }

    def load_state_dict(self, state: dict[str, Any]) -> None:
        self.batch_changes = state["batch_changes"]
        for tracker, saved in zip(self.progress_trackers(), state["progress"], strict=True):
            tracker.load_state_dict(saved)
        for (owner, name), value in zip(self.plain_attributes(), state["attributes"], strict=True):
            setattr(owner, name, value)
        for metrics, numbers in zip(self.metric_dicts(), state["metrics"], strict=True):
            metrics.clear()
            metrics.update(self.from_numbers(numbers))
        results = self.trainer.fit_loop.epoch_loop._results
        results.clear()
        for key, described in state["results"].items():
            results[key] = self.build_result(described)
        # A Trainer on a CPU has no GradScaler.
        if state["precision"]:
            self.trainer.precision_plugin.load_state_dict(state["precision"])

    def describe_result(self, result: Any) -> dict[str, Any]:
        """A *result* accumulates the calls of `self.log` with one name."""
        meta = result.meta
        options = {field.name: getattr(meta, field.name) for field in dataclasses.fields(meta)}
        del options["_sync"]
        options["reduce_fx"] = meta.reduce_fx.__name__
        values = {name: vars(result)[name] for name in RESULT_VALUES if name in vars(result)}
        path = None
        if not result.is_tensor:
            metric = values.pop("value")
            path = next(path for path, other in find_metrics(self.trainer) if other is metric)
        return {
            "options": options,
            "is_builtin_reduction": meta.reduce_fx in (min, max, sum),
            "sync": {"_should": meta.sync.should, "rank_zero_only": meta.sync.rank_zero_only},
            "metric": path,
            "values": as_numbers(values),
            "has_reset": result.has_reset,
        }

    def build_result(self, described: dict[str, Any]) -> Any:
        library = sys.modules[type(self.trainer.fit_loop.epoch_loop._results).__module__]
        options = described["options"]
        functions = builtins if described["is_builtin_reduction"] else torch
        meta = library._Metadata(**options | {"reduce_fx": vars(functions)[options["reduce_fx"]]})
        meta.sync = library._Sync(fn=self.trainer.strategy.reduce, **described["sync"])
        result = library._ResultMetric(meta, is_tensor=described["metric"] is None)
        result.to(self.trainer.strategy.root_device)
        vars(result).update(self.from_numbers(described["values"]))
        if not result.is_tensor:
            result.value = dict(find_metrics(self.trainer))[described["metric"]]
        result.has_reset = described["has_reset"]
        return result

    def from_numbers(self, numbers: dict[str, Any]) -> dict[str, Any]:
        """The inverse of `as_numbers`."""
        values = dict(numbers)
        for name, value in numbers.items():
            if isinstance(value, tuple):
                scalar = Scalar(*value)
                device = "cpu" if scalar.is_cpu else self.trainer.strategy.root_device
                dtype = getattr(torch, scalar.dtype)
                values[name] = torch.tensor(scalar.number, dtype=dtype, device=device)
        return values


class Scalar(NamedTuple):
    """A tensor without dimensions."""

    number: float
    dtype: str
    is_cpu: bool


def as_numbers(values: dict[str, Any]) -> dict[str, Any]:
    numbers = dict(sorted(values.items()))
    for name, value in values.items():
        if isinstance(value, Tensor) and value.ndim == 0:
            dtype = str(value.dtype).removeprefix("torch.")
            numbers[name] = Scalar(value.item(), dtype, value.is_cpu)
    return numbers


def find_metrics(trainer: Any) -> Iterator[tuple[str, Metric]]:
    """The torchmetrics objects of the module and of the callbacks, with their paths."""
    owners = {"model": trainer.lightning_module}
    for index, callback in enumerate(filter(runs_in_steps, trainer.callbacks)):
        for name, value in vars(callback).items():
            if isinstance(value, torch.nn.Module):
                owners[f"callbacks.{index}.{name}"] = value
    for prefix, owner in owners.items():
        for path, module in owner.named_modules(prefix=prefix):
            if isinstance(module, Metric):
                yield path, module

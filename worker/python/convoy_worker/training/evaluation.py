"""Computes the validation metrics of a user's script separately for each data shard (a fixed part
of the data), and merges the results in shard order. The final metrics therefore do not depend on
which worker evaluated which shard.

A shard's results are of two kinds:
- *sums*: the numbers that the script's `evaluate` returns, weighted by their sample counts;
- *metric states*: the state of the torchmetrics objects from `metrics()`, which `evaluate` updates.
"""

import numbers
import re
import sys
from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor

from convoy_worker.process.errors import ScriptError
from convoy_worker.script.script import Script
from convoy_worker.state.encoding import Decoder, Encoder
from convoy_worker.tensors.packing import digest, pack, unpack

# The per-class results of mean average precision, which look like scalars with only one class.
PER_CLASS_RESULT = re.compile(r"(classes|map_per_class|mar_\d+_per_class)$")


class Evaluation:
    """Call `begin`, then `enter_shard` and `add` for each batch, then `export`. Every worker then
    passes the exports of all workers to `merge`.

    **Invariant:** until `merge`, `sums` and the metric objects hold the results of the current
    `shard` only, and `shards` those of the finished ones. A shard's batches must therefore be
    consecutive.
    """

    def __init__(self, script: Script, device: torch.device) -> None:
        self.script, self.device = script, device
        self.metrics = script.call("metrics")
        if self.metrics is not None:
            script.provided["metrics"] = self.metrics
        if self.metrics is not None and "evaluate" not in script.functions:
            raise ScriptError(
                "the script defines metrics(), so it must also define evaluate(model, batch, "
                "metrics) to update them"
            )
        # The metrics by name. A single metric or collection gets the name "".
        self.named: dict[str, Any] = {}
        if isinstance(self.metrics, dict):
            self.named = dict(self.metrics)
        elif self.metrics is not None:
            self.named = {"": self.metrics}
        for metric in self.named.values():
            # torchmetrics is optional, so rely on the script to have imported it.
            if not (isinstance(metric, torch.nn.Module) and "torchmetrics" in sys.modules):
                raise ScriptError(
                    "metrics() must return a torchmetrics Metric or MetricCollection, or a dict of "
                    f"them, not {type(metric).__name__}"
                )
            metric.to(device)
        self.begin()

    def begin(self) -> None:
        """Starts a new evaluation, discarding the results of all shards."""
        # Maps each finished shard to (sums, metric states); see `enter_shard`.
        self.shards: dict[int, Any] = {}
        self.shard: int | None = None
        self.reset()
        self.refuse_kept_states()

    def refuse_kept_states(self) -> None:
        """`merge` would count a state that survives `reset()` once for each shard."""
        for metric in self.modules_of_class("Metric"):
            for name, state in metric.metric_state.items():
                if not is_default(state, metric._defaults[name]):
                    raise ScriptError(
                        f"{type(metric).__name__}.reset() keeps the state {name}, so Convoy would "
                        "count it once for each data shard",
                        hint="let reset() clear it, as reset_real_features=True does, and add all "
                        "data in evaluate()",
                    )

    def reset(self) -> None:
        """Clears the results of the current shard."""
        # Rows of (metric name, sum, count).
        self.sums: list[tuple[str, Any, Any]] = []
        for metric in self.named.values():
            metric.reset()

    def all_metrics(self) -> list[Any]:
        """Returns all torchmetrics metrics, including those inside collections and wrappers."""
        for collection in self.modules_of_class("MetricCollection"):
            # Of metrics that share state (a "compute group"), a collection updates only one.
            # Calling values() copies the state to the others.
            collection.values()
        return self.modules_of_class("Metric")

    def modules_of_class(self, name: str) -> list[Any]:
        """`name` is a class of torchmetrics, which is imported only if the script has metrics."""
        return [
            module
            for metric in self.named.values()
            for module in metric.modules()
            if isinstance(module, getattr(sys.modules["torchmetrics"], name))
        ]

    def add(self, results: Any, samples: int) -> None:
        """Adds what `evaluate` returned for a batch. It has updated the metric objects itself."""
        if not isinstance(results, Mapping | None):
            raise ScriptError(
                f"evaluate() must return a dict of metrics or None, not {type(results).__name__}"
            )
        for name, value in (results or {}).items():
            # A value is either a (sum, count) pair or a mean over the batch's samples.
            is_pair = isinstance(value, tuple | list) and len(value) == 2
            if is_pair:
                total, count = as_number(name, value[0]), as_number(name, value[1])
            else:
                total, count = as_number(name, value) * samples, samples
            self.sums.append((name, total, count))

    def enter_shard(self, shard: int | None) -> None:
        """Moves the results of the current shard to `shards` if the next batch belongs to another.
        None means that no batch follows.
        """
        if self.shard is not None and self.shard != shard:
            states = [copy_states(metric) for metric in self.all_metrics()]
            self.shards[self.shard] = (add_up(self.sums), states)
            self.reset()
        self.shard = shard

    def digests(self) -> dict[str, str]:
        """Describes the current shard's sums and metric states, for the checks to compare."""
        digests = {name: repr((total, count)) for name, total, count in add_up(self.sums)}
        for index, metric in enumerate(self.all_metrics()):
            tensors = Encoder(copy_states(metric)).tensors
            digests[f"metric {index} ({type(metric).__name__})"] = digest(tensors.values())
        return digests

    def export(self) -> Tensor:
        """Serializes the results of this worker's shards for `merge`."""
        self.enter_shard(None)
        return pack(Encoder(self.shards).tensors)

    def merge(self, exports: list[Tensor]) -> dict[str, float]:
        """Returns the metrics over the shards of all workers, and resets this object."""
        shards: dict[int, Any] = {}
        for packed in exports:
            shards.update(Decoder(unpack(packed), self.device, {}).value)
        # Per shard, in shard order: its rows of sums, and its list with a state per metric.
        sums, states = zip(*(shards[shard] for shard in sorted(shards)), strict=True)
        all_rows = [row for rows in sums for row in rows]
        results = {}
        for name, total, count in add_up(all_rows):
            results[name] = total / count if count else float("nan")
        # Load each metric object with its merged state, so that `compute()` covers all shards.
        for metric, *metric_states in zip(self.all_metrics(), *states, strict=True):
            merge_states(metric, metric_states)
        if "summarize" in self.script.functions:
            summary = self.script.call("summarize", self.metrics)
            if not isinstance(summary, Mapping):
                raise ScriptError(
                    f"summarize() must return a dict of numbers, not {type(summary).__name__}"
                )
        else:
            summary = self.scalars()
        results.update((name, as_number(name, value)) for name, value in summary.items())
        self.begin()
        return {standard_name(str(name)): value for name, value in results.items()}

    def scalars(self) -> dict[str, Any]:
        """Computes the metrics and returns those that are a single number."""
        results = {}
        for name, metric in self.named.items():
            value = metric.compute()
            prefix = f"{name}." if len(self.named) > 1 else ""
            if isinstance(value, Mapping):
                results.update({prefix + key: item for key, item in value.items()})
            else:
                results[name or type(metric).__name__] = value
        return {
            name: value
            for name, value in results.items()
            if is_scalar(value) and not PER_CLASS_RESULT.search(name)
        }


def is_scalar(value: Any) -> bool:
    return isinstance(value, numbers.Real) or getattr(value, "ndim", None) == 0


def is_default(state: Any, default: Any) -> bool:
    """Whether a metric's state, which is a tensor or a list, is as a new metric has it."""
    if not (isinstance(state, Tensor) and isinstance(default, Tensor)):
        return isinstance(state, list) and not state
    return digest([state]) == digest([default.to(state.dtype)])


def standard_name(name: str) -> str:
    """Lowercases "Loss" and "Accuracy", because Rust recognizes its two standard metrics by their
    lowercase names. Other names stay as they are.
    """
    return name.lower() if name.lower() in ("loss", "accuracy") else name


def as_number(name: str, value: Any) -> float:
    try:
        return float(value)
    except (TypeError, ValueError, RuntimeError):
        raise ScriptError(
            f"the metric {name!r} must be one number or a (sum, count) pair, not "
            f"{str(value)[:100]}",
            hint="average a value that has one number per class, or give each class a metric of "
            "its own",
        ) from None


def add_up(rows: list[tuple[str, float, float]]) -> list[tuple[str, float, float]]:
    """Adds the sums and the counts of rows with the same name."""
    totals: dict[str, tuple[str, float, float]] = {}
    for name, total, count in rows:
        _, total_before, count_before = totals.get(name, (name, 0.0, 0.0))
        totals[name] = name, total_before + total, count_before + count
    return list(totals.values())


def copy_states(metric: Any) -> dict[str, Any]:
    return {
        name: state.clone() if isinstance(state, Tensor) else list(state)
        for name, state in metric.metric_state.items()
    }


def merge_states(metric: Any, states: list[dict[str, Any]]) -> None:
    """Combines the states of the shards as torchmetrics combines those of ranks."""
    for name, reduction in metric._reductions.items():
        values = [state[name] for state in states]
        if isinstance(values[0], list):
            setattr(metric, name, [item for value in values for item in value])
        else:
            stacked = torch.stack(values)
            setattr(metric, name, reduction(stacked) if reduction else stacked)
    # Mark the metric as updated, drop its cached result, and stop compute() from synchronizing
    # state that is already merged.
    metric._update_count = len(states)
    metric._computed = None
    metric._to_sync = False
    metric.sync_on_compute = False

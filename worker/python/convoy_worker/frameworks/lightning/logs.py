"""Collects what a LightningModule passes to `self.log`."""

import contextlib
from collections.abc import Callable, Iterator
from numbers import Real
from typing import Any

import torch
from torch import Tensor
from torchmetrics import Metric

from convoy_worker.distributed.rank import Rank
from convoy_worker.frameworks.lightning.trainer import Trainer
from convoy_worker.frameworks.lightning.validation import REDUCTIONS, LoggedValue
from convoy_worker.process.errors import Code, ScriptError


class Logs:
    """One object receives the calls of all modules on a worker. Training values are kept by rank,
    because with `python.ranks` a worker's ranks (copies of the module) take turns within a step.
    Validation runs one rank at a time, so one list suffices.
    """

    def __init__(
        self, trainer: Trainer, has_ranks: bool, find_metrics: Callable[[], dict[str, Metric]]
    ) -> None:
        """`find_metrics` returns the module's metrics by their paths."""
        self.trainer = trainer
        self.has_ranks = has_ranks
        self.find_metrics = find_metrics
        # What the current validation hook has logged. `Adapter.enter` empties it.
        self.validation_values: list[LoggedValue] = []
        # What each rank has logged in its current training step.
        self.training_values: dict[int, dict[str, Any]] = {}

    def log(
        self,
        name: str,
        value: Any,
        *_arguments: Any,
        reduce_fx: Any = "mean",
        batch_size: int | None = None,
        **_options: Any,
    ) -> None:
        """Replaces `LightningModule.log`."""
        if self.trainer.training:
            self.log_training(name, value)
            return
        # `reduce_fx` is a name such as "max", or a function such as `torch.max`.
        reduction = getattr(reduce_fx, "__name__", reduce_fx)
        if isinstance(value, Metric):
            # Record only where the metric is. It is computed after all workers' states are merged.
            logged = LoggedValue(name, "metric", self.path_of(name, value), 1)
        elif reduction in ("mean", *REDUCTIONS):
            logged = LoggedValue(name, reduction, as_number(name, value), batch_size)
        else:
            raise ScriptError(
                f"{name!r} is logged with reduce_fx={reduction}",
                hint=f"use mean, {', '.join(REDUCTIONS)}, or a torchmetrics Metric",
                code=Code.UNSUPPORTED_FEATURE,
            )
        self.validation_values.append(logged)

    def path_of(self, name: str, metric: Metric) -> str:
        for path, candidate in self.find_metrics().items():
            if candidate is metric:
                return path
        raise ScriptError(
            f"the metric logged as {name!r} is not part of the module",
            hint="assign it to an attribute in __init__ or setup",
        )

    def current_rank(self) -> int:
        return Rank.current.index if self.has_ranks else 0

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
        # Outside `collecting_values`, the rank has no dict, and the value is dropped.
        self.training_values.get(self.current_rank(), {})[name] = value


def logged_loss(values: dict[str, Any]) -> Any:
    """The loss to report if `training_step` returns none: the logged value named "loss", or else
    the first whose name contains that word. No gradient is computed from it.
    """
    losses = {
        name: value
        for name, value in values.items()
        if "loss" in name.lower() and isinstance(value, Tensor | Real)
    }
    first_loss = next(iter(losses.values()), None)
    loss = losses.get("loss", first_loss)
    return loss.float().mean() if isinstance(loss, Tensor) else loss


def as_number(name: str, value: Any) -> float:
    try:
        return float(value)
    except (TypeError, ValueError, RuntimeError):
        if hasattr(value, "shape"):
            description = f"an array of shape {list(value.shape)}"
        else:
            description = f"a {type(value).__name__}"
        raise ScriptError(
            f"self.log({name!r}) gets {description}, but needs one number",
            hint="log its mean, or log each value under a name of its own with self.log_dict()",
        ) from None

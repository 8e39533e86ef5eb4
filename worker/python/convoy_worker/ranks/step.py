"""What goes into a step of a script with `python.ranks`, and what comes out of it."""

from collections.abc import Mapping
from dataclasses import dataclass
from numbers import Real
from typing import Any, NamedTuple

import torch
from torch import Tensor

from convoy_worker.data.samples import SampleResults
from convoy_worker.process.errors import ScriptError
from convoy_worker.process.warning_log import Warn
from convoy_worker.ranks.local_ranks import LocalRank
from convoy_worker.training.logged_values import ShardValues
from convoy_worker.training.progress import Progress


@dataclass(frozen=True)
class RankProgress(Progress):
    # The metrics of the latest evaluation; empty before the first.
    metrics: dict[str, float]


class Work(NamedTuple):
    """A batch for a rank. `shard` is the data shard that the batch and the seed belong to. In
    training that is the rank's index, but a check may give a rank another shard.
    """

    local: LocalRank
    batch: Any
    shard: int
    samples: int


class TrainedStep(NamedTuple):
    """The results of a step. The first three fields have one entry per rank of this worker: its
    loss, its logged values and, if known, its per-sample results.
    """

    losses: list[float]
    logged: list[list[tuple[str, float]]]
    samples: list[tuple[list[Any], ...]]
    are_weights_finite: bool
    learning_rate: float
    # Digests of what rank 0 contributed to each collective, if they were requested.
    trace: list[str]
    # The time that this worker has spent validating inside the step, if it did.
    validation_seconds: float | None = None
    wants_to_stop: bool = False
    # The time that this worker has waited for its batches.
    data_seconds: float = 0.0


class StepResult(NamedTuple):
    loss: Tensor
    # The per-sample results, if the loss has a value for each sample.
    samples: SampleResults | None
    logged: ShardValues


def parse_result(returned: Any, samples: int, warn: Warn) -> StepResult:
    """If `step()` returns a dict, the loss is its entry "loss", or else its first entry."""
    entries = returned if isinstance(returned, Mapping) else {"loss": returned}
    first_entry = next(iter(entries.values()), None)
    loss, by_sample = parse_loss(entries.get("loss", first_entry), samples)
    return StepResult(loss, by_sample, ShardValues(entries, warn))


def parse_loss(loss: Any, samples: int) -> tuple[Tensor, SampleResults | None]:
    """Returns the scalar loss, and the per-sample losses if `loss` has one value per sample."""
    if hasattr(loss, "__array__") and not isinstance(loss, Tensor):
        loss = torch.tensor(loss, device="cpu")
    if loss is None or isinstance(loss, Real):
        return torch.tensor(float(loss or 0), device="cpu"), None
    if isinstance(loss, Tensor) and loss.shape == (samples,):
        # The labels and predictions are unknown.
        unknown = torch.empty(0, dtype=torch.long, device="cpu")
        return loss.detach().float().mean(), SampleResults(loss.detach(), unknown, unknown)
    if isinstance(loss, Tensor) and loss.numel() == 1:
        return loss.detach().float().reshape(()), None
    if isinstance(loss, Tensor):
        description = f"a tensor of shape {list(loss.shape)}"
    else:
        description = type(loss).__name__
    raise ScriptError(
        "step() must return its loss as a scalar or one value per sample, a dict of such values, "
        f"or None, not {description}"
    )

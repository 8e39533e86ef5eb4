"""What the original's processes leave in a folder for the comparison."""

import json
import pickle
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from torch import Tensor

RATES_FILE = "rates.jsonl"
# Exists if the original was ended before its loop was complete.
STOPPED_FILE = "stopped"
# `convoy verify-port` writes the original's error there if it fails in the dry run.
FAILURE_FILE = "failure"


class NamedTensor(NamedTuple):
    """A parameter or buffer. Elsewhere it is known by its index in the original's entries."""

    name: str
    value: Tensor
    # Whether an optimizer has it or, for a buffer, a parameter of its layer.
    is_trained: bool


class Batch(NamedTuple):
    indexes: list[Any]
    # A pickled list, before `collate`.
    samples: bytes


class Update(NamedTuple):
    """One call of an optimizer's `step`. The keys are indexes of entries."""

    optimizer: str
    settings: dict[int, dict[str, Any]]
    gradients: dict[int, Tensor | None]


class Call(NamedTuple):
    """The first tensors that went into a model and came out of it."""

    input: Tensor | None
    output: Tensor | None


@dataclass
class Round:
    batches: list[Batch] = field(default_factory=list)
    # The sum of all that `backward` was called on.
    loss: float = 0.0
    # The other fields are recorded only on rank 0.
    first_call: Call | None = None
    updates: list[Update] = field(default_factory=list)
    values_after: list[Tensor] = field(default_factory=list)
    # See `entries.running_statistics`.
    statistics: dict[int, Tensor] = field(default_factory=dict)


class Transform(NamedTuple):
    module: str
    name: str
    description: str


class DatasetSummary(NamedTuple):
    samples: int
    # For each statistic, its value for each of the examined samples.
    statistics: dict[str, list[float]]
    transforms: list[Transform]


class LoaderSummary(NamedTuple):
    sampler: str
    # The start of an epoch's order.
    indexes: list[Any]
    # None for an endless sampler.
    batches: int | None


@dataclass
class Recording:
    """What one process of the original has recorded."""

    world_size: int
    loader: LoaderSummary
    data: DatasetSummary
    entries: list[NamedTensor]
    follows_metric: bool
    rounds: list[Round] = field(default_factory=list)
    precisions: set[str] = field(default_factory=set)
    clips: set[str] = field(default_factory=set)

    def save(self, folder: Path, rank: int) -> None:
        (folder / f"rank-{rank}").write_bytes(pickle.dumps(self))


def load(folder: Path, rank: int) -> Recording:
    recording: Recording = pickle.loads((folder / f"rank-{rank}").read_bytes())
    return recording


class Rate(NamedTuple):
    """The distinct learning rates of one update."""

    epoch: int
    # Optimizers are numbered in the order of their first updates.
    optimizer: int
    rates: list[float]
    # Whether most steps of each epoch are being left out.
    is_sampled: bool


def load_rates(folder: Path) -> list[Rate]:
    lines = (folder / RATES_FILE).read_text().splitlines()
    return [Rate(*json.loads(line)) for line in lines]

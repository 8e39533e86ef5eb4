"""A script with batches of 154 MB, which prints how long the training thread takes to fetch one.

    convoy run deploy/benchmarks/large_batches.toml

It also prints the time from `after_step` to the next `loss`, which includes all of Convoy's work
between two steps. A sleep simulates the time in which a GPU computes.
"""

import statistics
import time
from typing import Any

import torch
from convoy_worker.data.datasets import BatchSource
from convoy_worker.data.read_ahead import ReadAhead
from torch import Tensor, nn
from torch.utils.data import Dataset

BATCH_SAMPLES = 256
STEPS = 15
COMPUTE_SECONDS = 2.0

step_ends: list[float] = []
gaps: list[float] = []
fetches: list[float] = []
untimed_fetch = ReadAhead.fetch


def timed_fetch(self: ReadAhead, source: BatchSource) -> Any:
    start = time.perf_counter()
    batch = untimed_fetch(self, source)
    fetches.append(time.perf_counter() - start)
    return batch


# Replace the worker's own method, so that every fetch is timed.
ReadAhead.fetch = timed_fetch


class Images(Dataset[Tensor]):
    def __len__(self) -> int:
        return STEPS * BATCH_SAMPLES

    def __getitem__(self, index: int) -> Tensor:
        return torch.full((3, 224, 224), float(index % 2))


def dataset() -> Images:
    return Images()


def model() -> nn.Module:
    return nn.Linear(3, 1)


def loss(model: nn.Module, batch: Tensor, progress: Any) -> Tensor:
    if step_ends:
        gaps.append(time.perf_counter() - step_ends.pop())
    time.sleep(COMPUTE_SECONDS)
    prediction: Tensor = model(batch[:, :, 0, 0])
    return prediction.square().mean()


def optimizer(model: nn.Module, steps: int) -> torch.optim.Optimizer:
    return torch.optim.SGD(model.parameters(), 0.01)


def after_step(model: nn.Module, progress: Any) -> None:
    if progress.step == STEPS - 1:
        for name, seconds in [("fetch", fetches), ("between two steps", gaps)]:
            print(f"{name}: {1_000 * statistics.median(seconds):.2f} ms (median)")
    step_ends.append(time.perf_counter())

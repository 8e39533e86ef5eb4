"""Measures what ten logged values cost: every second step returns them, and the last step prints the
times of both kinds.
"""

import itertools
import statistics
import time
from typing import Any

import torch
from torch import Tensor, nn

VALUES = 10
UNTIMED_STEPS = 10
# When each step has ended.
ends: list[float] = []


def dataset() -> Any:
    return torch.utils.data.TensorDataset(torch.randn(256, 3, 32, 32), torch.randint(10, (256,)))


def model(width: int = 32) -> nn.Module:
    layers = [nn.Conv2d(3, width, 3), nn.ReLU(), nn.Conv2d(width, width, 3), nn.ReLU()]
    return nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(width, 10))


def optimizer(model: nn.Module, steps: int) -> Any:
    return torch.optim.SGD(model.parameters(), 0.01)


def loss(model: nn.Module, batch: list[Tensor], progress: Any) -> Any:
    losses = nn.functional.cross_entropy(model(batch[0]), batch[1], reduction="none")
    values = {f"term {index}": losses[index] for index in range(VALUES)}
    return {"loss": losses.mean(), **values} if progress.step % 2 else losses.mean()


def after_step(model: nn.Module, progress: Any) -> None:
    ends.append(time.perf_counter())
    if len(ends) < progress.steps:
        return
    seconds = [later - earlier for earlier, later in itertools.pairwise(ends[UNTIMED_STEPS - 1 :])]
    plain = seconds[0::2]
    logging = seconds[1::2]
    ratio = statistics.median(with_values / without for without, with_values in zip(plain, logging, strict=True))
    print(f"a step takes {1000 * statistics.median(plain):.1f} ms, and {ratio:.4f} of that with {VALUES} values")

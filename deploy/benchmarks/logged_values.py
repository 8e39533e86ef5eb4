"""Measures the cost of logging ten values per step. Only half of the steps return the values, and
the last step prints the ratio of the step times with and without them.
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


def has_values(step: int) -> bool:
    """True for exactly one step of each pair, and equally often for the first and the second."""
    return step.bit_count() % 2 == 1


def loss(model: nn.Module, batch: list[Tensor], progress: Any) -> Any:
    losses = nn.functional.cross_entropy(model(batch[0]), batch[1], reduction="none")
    values = {f"term {index}": losses[index] for index in range(VALUES)}
    return {"loss": losses.mean(), **values} if has_values(progress.step) else losses.mean()


def after_step(model: nn.Module, progress: Any) -> None:
    ends.append(time.perf_counter())
    if len(ends) < progress.steps:
        return
    seconds = [later - earlier for earlier, later in itertools.pairwise(ends[UNTIMED_STEPS - 1 :])]
    # Even and odd steps take different times, so compute separate medians for the pairs whose first
    # step logs and for those whose second step does.
    ratios: dict[bool, list[float]] = {False: [], True: []}
    for index in range(0, len(seconds), 2):
        first, second = seconds[index : index + 2]
        first_has_values = has_values(UNTIMED_STEPS + index)
        ratios[first_has_values].append(first / second if first_has_values else second / first)
    ratio = statistics.geometric_mean(map(statistics.median, ratios.values()))
    print(
        f"a step takes {1000 * statistics.median(seconds):.1f} ms, and {ratio:.4f} times as long "
        f"when it logs {VALUES} values"
    )

"""The job of spot.py: a tiny network with slow steps, and frozen weights that make its checkpoints
large.
"""

import os
import time
from pathlib import Path
from typing import Any

import torch
from torch import nn

STEP_S = 0.1


def dataset(samples: int = 16) -> Any:
    points = torch.randn(samples, 8, generator=torch.Generator().manual_seed(0))
    return torch.utils.data.TensorDataset(points, points[:, :4].argmax(1))


def model(megabytes: int = 1) -> nn.Module:
    network = nn.Linear(8, 4)
    network.frozen = nn.Parameter(torch.rand(megabytes * 250_000), requires_grad=False)
    return network


def loss(model: nn.Module, batch: Any, progress: Any) -> torch.Tensor:
    points, labels = batch
    return nn.functional.cross_entropy(model(points), labels)


def optimizer(model: nn.Module, steps: int) -> torch.optim.Optimizer:
    return torch.optim.SGD([model.weight, model.bias], lr=0.01, momentum=0.9)


def after_step(model: nn.Module, progress: Any) -> None:
    with Path(os.environ["STEP_LOG"]).open("a") as log:
        print(progress.step, time.time(), file=log)
    time.sleep(STEP_S)

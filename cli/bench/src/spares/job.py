"""The script that Convoy trains in `convoy bench spares`, with the optimizer of recovery.py."""

from typing import Any

import torch
from sleeping import SleepingNet


class RandomImages(torch.utils.data.Dataset):
    def __init__(self, samples: int) -> None:
        self.samples = samples

    def __len__(self) -> int:
        return self.samples

    def __getitem__(self, index: int) -> tuple[torch.Tensor, int]:
        return torch.rand(28, 28), index % 10


def model(shard_s: float, load_s: float, folder: str) -> SleepingNet:
    return SleepingNet(shard_s, load_s, folder)


def dataset(samples: int) -> torch.utils.data.Dataset:
    return RandomImages(samples)


def loss(model: SleepingNet, batch: list[torch.Tensor], progress: Any) -> torch.Tensor:
    # A starting worker tests itself by computing step 0. Count that as part of its loading time.
    is_loading = progress.step == 0
    if is_loading:
        model.wait_until_loaded()
    images, labels = batch
    return torch.nn.functional.cross_entropy(model(images, sleeps=not is_loading), labels)


def optimizer(model: SleepingNet, steps: int) -> torch.optim.Optimizer:
    return torch.optim.SGD(model.parameters(), lr=0.01, momentum=0.9, nesterov=True, fused=True)

"""The script of `convoy bench recovery --script`, with the network and optimizer of recovery.py."""

import torch
from small_cnn import SmallCnn

SHAPE = (1, 28, 28)
CLASSES = 10


class RandomImages(torch.utils.data.Dataset):
    def __len__(self) -> int:
        return 60_000

    def __getitem__(self, index: int) -> tuple[torch.Tensor, int]:
        return torch.rand(SHAPE), index % CLASSES


def model() -> torch.nn.Module:
    return SmallCnn(SHAPE, CLASSES)


def dataset() -> torch.utils.data.Dataset:
    return RandomImages()


def loss(model: torch.nn.Module, batch: list[torch.Tensor], progress: object) -> torch.Tensor:
    images, labels = batch
    return torch.nn.functional.cross_entropy(model(images), labels)


def optimizer(model: torch.nn.Module, steps: int) -> torch.optim.Optimizer:
    return torch.optim.SGD(model.parameters(), lr=0.01, momentum=0.9, nesterov=True, fused=True)

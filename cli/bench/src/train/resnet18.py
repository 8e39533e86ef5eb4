"""The default of `convoy bench train --script`: a ResNet-18 on generated images of 128x128."""

import torch
from torchvision import datasets, models
from torchvision.transforms import v2

CLASSES = 10


def model() -> torch.nn.Module:
    return models.resnet18(num_classes=CLASSES)


def dataset() -> torch.utils.data.Dataset:
    augment = [
        v2.ToImage(),
        v2.RandomResizedCrop(128),
        v2.RandomHorizontalFlip(),
        v2.ToDtype(torch.float32, scale=True),
    ]
    return datasets.FakeData(65_536, (3, 160, 160), CLASSES, v2.Compose(augment))


def loss(model: torch.nn.Module, batch: list[torch.Tensor], progress: object) -> torch.Tensor:
    images, labels = batch
    return torch.nn.functional.cross_entropy(model(images), labels)


def optimizer(model: torch.nn.Module, steps: int) -> torch.optim.Optimizer:
    return torch.optim.SGD(
        model.parameters(), lr=0.01, momentum=0.9, nesterov=True, weight_decay=5e-4, fused=True
    )

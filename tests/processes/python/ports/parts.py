"""What the originals and their ports share."""

import torch
from torch import nn


class Spots(torch.utils.data.Dataset):
    def __init__(self, flips=True):
        generator = torch.Generator().manual_seed(1)
        self.images = torch.randn(72, 1, 6, 6, generator=generator)
        self.labels = torch.randint(3, [72], generator=generator)
        self.flips = flips

    def __len__(self):
        return len(self.images)

    def __getitem__(self, index):
        is_flipped = self.flips and torch.rand(1) < 0.5
        image = self.images[index]
        return image.flip(2) if is_flipped else image, self.labels[index]


def network(dropout=0.2):
    layers = [nn.Conv2d(1, 4, 3), nn.BatchNorm2d(4), nn.ReLU(), nn.Flatten()]
    return nn.Sequential(*layers, nn.Dropout(dropout), nn.Linear(64, 3))


def groups(model):
    matrices = [weight for weight in model.parameters() if weight.ndim > 1]
    vectors = [weight for weight in model.parameters() if weight.ndim == 1]
    return [{"params": matrices}, {"params": vectors, "weight_decay": 0.0}]


def gan():
    generator = nn.Sequential(nn.Linear(4, 36), nn.BatchNorm1d(36), nn.Unflatten(1, (1, 6, 6)))
    critic = nn.Sequential(nn.Flatten(), nn.Linear(36, 8), nn.ReLU(), nn.Linear(8, 1))
    return generator, critic


def update(optimizer, loss):
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()

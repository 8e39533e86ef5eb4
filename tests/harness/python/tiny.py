"""A tiny script with every kind of state and randomness that could make workers differ."""

import random

import torch
from torch import nn


class Points(torch.utils.data.Dataset):
    def __init__(self, samples, noise):
        self.points = torch.randn(samples, 8, generator=torch.Generator().manual_seed(samples))
        self.noise = noise

    def __len__(self):
        return len(self.points)

    def __getitem__(self, index):
        point = self.points[index]
        return point + self.noise * random.random() * torch.randn(8), point[:4].argmax(), index


class Network(nn.Module):
    def __init__(self, dropout):
        super().__init__()
        self.layers = nn.Sequential(
            nn.Linear(8, 8, bias=False),
            nn.BatchNorm1d(8),
            nn.Tanh(),
            nn.Dropout(dropout),
            nn.Linear(8, 8),
            nn.Linear(8, 4),
        )
        self.layers[4].weight = self.layers[0].weight
        self.rare = nn.Parameter(torch.ones(4))

    def forward(self, points, indexes):
        logits = self.layers(points)
        # It has a gradient in one shard of each epoch.
        return logits * self.rare if (indexes == 0).any() else logits


def dataset(samples=80, noise=0.1):
    return Points(samples, noise)


def validation_dataset(validation_samples=21):
    return Points(validation_samples, 0.0)


def model(dropout=0.2):
    return Network(dropout)


def loss(model, batch, progress):
    points, labels, indexes = batch
    return nn.functional.cross_entropy(model(points, indexes), labels)


def optimizer(model, steps, learning_rate=0.02):
    adamw = torch.optim.AdamW(
        [
            {"params": model.layers.parameters()},
            {"params": [model.rare], "lr": 0.1, "weight_decay": 0.3},
        ],
        learning_rate,
    )
    return adamw, torch.optim.lr_scheduler.CosineAnnealingLR(adamw, steps)


def evaluate(model, batch):
    points, labels, _ = batch
    logits = model.layers(points)
    return {
        "loss": nn.functional.cross_entropy(logits, labels),
        "accuracy": ((logits.argmax(1) == labels).sum(), len(labels)),
    }

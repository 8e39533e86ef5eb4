"""Layers that several examples use. They find this file through PYTHONPATH."""
from itertools import pairwise

import torch
from torch import Tensor, nn
from torch.nn import functional as F

Named = dict[str, Tensor]


def block(inputs: int, outputs: int, stride: int = 1) -> nn.Sequential:
    return nn.Sequential(nn.Conv2d(inputs, outputs, 3, stride, 1, bias=False), nn.BatchNorm2d(outputs), nn.ReLU())


def backbone(width: int = 16) -> nn.Sequential:
    """From images to `4 * width` feature maps with an eighth of their sides."""
    return nn.Sequential(block(3, width, 2), block(width, 2 * width, 2), block(2 * width, 4 * width, 2), block(4 * width, 4 * width))


def encoder(outputs: int, width: int = 16) -> nn.Sequential:
    """From images to so many numbers each."""
    return nn.Sequential(backbone(width), nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(4 * width, outputs))


class UNet(nn.Module):
    """From images of any size to so many numbers for each pixel (Ronneberger et al., 2015)."""

    def __init__(self, outputs: int, widths: tuple[int, ...] = (8, 16, 32, 64)) -> None:
        super().__init__()
        pairs = list(pairwise(widths))
        self.stem = block(3, widths[0])
        self.down = nn.ModuleList(nn.Sequential(block(narrow, wide, 2), block(wide, wide)) for narrow, wide in pairs)
        self.up = nn.ModuleList(block(narrow + wide, narrow) for narrow, wide in reversed(pairs))
        self.head = nn.Conv2d(widths[0], outputs, 1)

    def forward(self, images: Tensor) -> Tensor:
        x, skipped = self.stem(images), []
        for down in self.down:
            skipped.append(x)
            x = down(x)
        for up, skip in zip(self.up, reversed(skipped)):
            x = up(torch.cat([skip, F.interpolate(x, skip.shape[2:])], 1))
        return self.head(x)

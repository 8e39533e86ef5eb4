"""The U-Net of Ronneberger et al. (2015) with BatchNorm, padding and a quarter of the channels, for
recompute.py.
"""

from itertools import pairwise

import torch
from torch import Tensor, nn
from torch.nn import functional as F

WIDTHS = (16, 32, 64, 128, 256)


def block(inputs: int, outputs: int) -> nn.Sequential:
    def layers(channels: int) -> list[nn.Module]:
        return [
            nn.Conv2d(channels, outputs, 3, padding=1, bias=False),
            nn.BatchNorm2d(outputs),
            nn.ReLU(inplace=True),
        ]

    return nn.Sequential(*layers(inputs), *layers(outputs))


class Up(nn.Module):
    def __init__(self, wide: int, narrow: int) -> None:
        super().__init__()
        self.enlarge, self.block = nn.ConvTranspose2d(wide, narrow, 2, 2), block(2 * narrow, narrow)

    def forward(self, x: Tensor, skip: Tensor) -> Tensor:
        return self.block(torch.cat([skip, self.enlarge(x)], 1))


class UNet(nn.Module):
    def __init__(self, classes: int) -> None:
        super().__init__()
        self.down = nn.ModuleList(block(narrow, wide) for narrow, wide in pairwise((3, *WIDTHS)))
        self.up = nn.ModuleList(Up(wide, narrow) for wide, narrow in pairwise(reversed(WIDTHS)))
        self.head = nn.Conv2d(WIDTHS[0], classes, 1)

    def forward(self, images: Tensor) -> Tensor:
        levels = [self.down[0](images)]
        for down in self.down[1:]:
            levels.append(down(F.max_pool2d(levels[-1], 2)))
        x = levels.pop()
        for up in self.up:
            x = up(x, levels.pop())
        return self.head(x)


def model(classes: int) -> nn.Module:
    return UNet(classes)

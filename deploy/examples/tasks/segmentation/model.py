"""Segmentation with a U-Net."""
from typing import ClassVar

from layers import UNet
from torch import nn


class Net(UNet):
    targets: ClassVar = {"mask": {"kind": "mask", "ignore": 255}}


def model(classes: int) -> nn.Module:
    return Net(classes)

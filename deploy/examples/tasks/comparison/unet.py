"""A small U-Net for CamVid, whose unlabelled pixels are 11."""
from typing import ClassVar

from layers import UNet
from torch import nn


class Net(UNet):
    targets: ClassVar = {"mask": {"kind": "mask", "ignore": 11}}


def model(classes: int) -> nn.Module:
    return Net(classes)

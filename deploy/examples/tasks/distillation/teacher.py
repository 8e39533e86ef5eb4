"""The classifier that the student learns from."""
from layers import encoder
from torch import nn


def model(classes: int) -> nn.Module:
    return encoder(classes)

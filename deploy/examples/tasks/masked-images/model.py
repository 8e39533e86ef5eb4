"""Self-supervision with masked images."""
from typing import ClassVar

import torch
from layers import Named, UNet
from torch import Tensor, nn
from torch.nn import functional as F

PATCH_PX = 4


class Net(nn.Module):
    targets: ClassVar[dict[str, str]] = {}

    def __init__(self) -> None:
        super().__init__()
        self.net = UNet(3)

    def forward(self, images: Tensor) -> Tensor:
        patches = torch.ones_like(images[:, :1, ::PATCH_PX, ::PATCH_PX])
        # Evaluations draw no random numbers: they hide a chessboard.
        hidden = torch.rand_like(patches).round() if self.training else (patches.cumsum(2) + patches.cumsum(3)) % 2
        hidden = F.interpolate(hidden, images.shape[2:])
        return hidden * (self.net(images * (1 - hidden)) - images)

    def loss(self, errors: Tensor, _targets: Named) -> Tensor:
        return errors.square().mean((1, 2, 3)).sum()

    def metrics(self, errors: Tensor, _targets: Named) -> Named:
        return {"error": errors.abs().mean((1, 2, 3)).sum()}


def model() -> nn.Module:
    return Net()

"""Multi-label classification."""
from typing import ClassVar

from layers import Named, backbone
from torch import Tensor, nn
from torch.nn import functional as F


class Net(nn.Module):
    targets: ClassVar = {"labels": "classes"}

    def __init__(self, classes: int) -> None:
        super().__init__()
        self.net = nn.Sequential(backbone(), nn.Conv2d(64, classes, 1))

    def forward(self, images: Tensor) -> Tensor:
        return self.net(images).amax((2, 3))

    def loss(self, scores: Tensor, targets: Named) -> Tensor:
        labels = targets["labels"]
        return (F.binary_cross_entropy_with_logits(scores, labels.clamp(min=0), reduction="none") * (labels >= 0)).sum()

    def predict(self, scores: Tensor) -> Named:
        return {"labels": scores.sigmoid()}


def model(classes: int) -> nn.Module:
    return Net(classes)

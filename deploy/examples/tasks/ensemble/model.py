"""An ensemble."""
from typing import ClassVar

import torch
from layers import Named, encoder
from torch import Tensor, nn
from torch.nn import functional as F

MEMBERS = 3


class Net(nn.Module):
    targets: ClassVar = {"label": "class"}

    def __init__(self, classes: int) -> None:
        super().__init__()
        self.members = nn.ModuleList(encoder(classes, width=8) for _ in range(MEMBERS))

    def forward(self, images: Tensor) -> Tensor:
        return torch.stack([member(images) for member in self.members], 2)

    def loss(self, scores: Tensor, targets: Named) -> Tensor:
        return F.cross_entropy(scores, targets["label"][:, None].expand(-1, MEMBERS), reduction="sum")

    def metrics(self, scores: Tensor, targets: Named) -> Named:
        return {"member_top1": (scores.argmax(1) == targets["label"][:, None]).sum() / MEMBERS}

    def predict(self, scores: Tensor) -> Named:
        return {"label": scores.log_softmax(1).logsumexp(2)}


def model(classes: int) -> nn.Module:
    return Net(classes)

"""Retrieval with ArcFace."""
from typing import ClassVar

import torch
from layers import Named, encoder
from torch import Tensor, nn
from torch.nn import functional as F

MARGIN = 0.3
SCALE = 16


class Net(nn.Module):
    targets: ClassVar = {"label": "class"}

    def __init__(self, classes: int) -> None:
        super().__init__()
        self.encoder = encoder(32)
        self.centres = nn.Parameter(torch.randn(classes, 32))

    def forward(self, images: Tensor) -> Named:
        embedding = F.normalize(self.encoder(images))
        return {"embedding": embedding, "cosines": embedding @ F.normalize(self.centres).T}

    def loss(self, outputs: Named, targets: Named) -> Tensor:
        cosines, label = outputs["cosines"].clamp(-0.999, 0.999), targets["label"]
        is_own = label[:, None] == torch.arange(cosines.shape[1], device=label.device)
        return F.cross_entropy(SCALE * (cosines.acos() + MARGIN * is_own).cos(), label, reduction="sum")

    def predict(self, outputs: Named) -> Named:
        return {"embedding": outputs["embedding"], "label": SCALE * outputs["cosines"]}


def model(classes: int) -> nn.Module:
    return Net(classes)

"""Self-supervision with SimCLR."""
from typing import ClassVar

import torch
from layers import Named, encoder
from torch import Tensor, nn
from torch.nn import functional as F

TEMPERATURE = 0.2


class Net(nn.Module):
    inputs: ClassVar = {"image": "image", "other": "view"}
    targets: ClassVar = {"label": "class"}

    def __init__(self) -> None:
        super().__init__()
        self.encoder = encoder(64)
        self.projection = nn.Sequential(nn.BatchNorm1d(64), nn.ReLU(), nn.Linear(64, 32))

    def forward(self, inputs: Named) -> Named:
        features = self.encoder(torch.stack([inputs["image"], inputs["other"]], 1).flatten(0, 1))
        return {"features": features.unflatten(0, (-1, 2)), "projected": F.normalize(self.projection(features)).unflatten(0, (-1, 2))}

    def loss(self, outputs: Named, _targets: Named) -> Tensor:
        views = outputs["projected"].flatten(0, 1)
        places = torch.arange(views.shape[0], device=views.device)
        similarity = (views @ views.T / TEMPERATURE).masked_fill(places[:, None] == places, -1e4)
        return F.cross_entropy(similarity, places.bitwise_xor(1), reduction="sum") / 2

    def predict(self, outputs: Named) -> Named:
        return {"embedding": outputs["features"][:, 0]}


def model() -> nn.Module:
    return Net()

"""Retrieval with triplets."""
from typing import ClassVar

from layers import Named, encoder
from torch import Tensor, nn
from torch.nn import functional as F

MARGIN = 0.3


class Net(nn.Sequential):
    targets: ClassVar = {"label": "class"}

    def loss(self, embeddings: Tensor, targets: Named) -> Tensor:
        label, unit = targets["label"], F.normalize(embeddings)
        similarity, is_same = unit @ unit.T, label[:, None] == label
        positive = similarity.masked_fill(~is_same, 1).amin(1)
        negative = similarity.masked_fill(is_same | (label < 0), -1).amax(1)
        return (F.relu(negative - positive + MARGIN) * (label >= 0)).sum()

    def predict(self, embeddings: Tensor) -> Named:
        return {"embedding": embeddings}


def model() -> nn.Module:
    return Net(encoder(32))

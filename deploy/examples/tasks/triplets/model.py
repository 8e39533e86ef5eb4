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
        # By anchor, positive and negative.
        is_triplet = ((is_same.triu(1) | is_same.tril(-1)) & (label >= 0))[:, :, None] & (~is_same & (label >= 0))[:, None]
        losses = F.relu(similarity[:, None] - similarity[:, :, None] + MARGIN) * is_triplet
        return (losses.sum((1, 2)) / is_triplet.sum((1, 2)).clamp(min=1)).sum()

    def predict(self, embeddings: Tensor) -> Named:
        return {"embedding": embeddings}


def model() -> nn.Module:
    return Net(encoder(32))

"""Text classification."""
from typing import ClassVar

from layers import Named
from torch import Tensor, nn


class Net(nn.Module):
    inputs: ClassVar = {"text": {"kind": "text", "length": 48}}
    targets: ClassVar = {"label": "class"}

    def __init__(self, classes: int) -> None:
        super().__init__()
        self.bytes = nn.Embedding(256, 16, padding_idx=0)
        self.words = nn.Sequential(nn.Conv1d(16, 64, 7, padding=3), nn.ReLU(), nn.Conv1d(64, 64, 5, padding=2), nn.ReLU())
        self.head = nn.Linear(64, classes)

    def forward(self, inputs: Named) -> Tensor:
        return self.head(self.words(self.bytes(inputs["text"]).mT).amax(2))


def model(classes: int) -> nn.Module:
    return Net(classes)

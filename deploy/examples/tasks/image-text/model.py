"""Images with text."""
from typing import ClassVar

from layers import Named, block
from torch import Tensor, nn


class Net(nn.Module):
    inputs: ClassVar = {"image": "image", "question": {"kind": "text", "length": 16}}
    targets: ClassVar = {"answer": "class"}

    def __init__(self, classes: int) -> None:
        super().__init__()
        self.question = nn.Sequential(nn.Embedding(256, 8), nn.Flatten(), nn.Linear(16 * 8, 2 * 16))
        self.stem = block(3, 16, 2)
        self.rest = nn.Sequential(nn.ReLU(), block(16, 32, 2), block(32, 64, 2), block(64, 64), nn.Conv2d(64, classes, 1))

    def forward(self, inputs: Named) -> Tensor:
        scale, shift = self.question(inputs["question"])[..., None, None].chunk(2, 1)
        return self.rest(self.stem(inputs["image"]) * (1 + scale) + shift).amax((2, 3))


def model(classes: int) -> nn.Module:
    return Net(classes)

"""Text recognition with CTC."""
from typing import ClassVar

import torch
from layers import Named, block
from torch import Tensor, nn
from torch.nn import functional as F

ALPHABET = "0123456789"


class Net(nn.Module):
    targets: ClassVar = {"text": {"kind": "text", "length": 8, "alphabet": ALPHABET}}

    def __init__(self) -> None:
        super().__init__()
        self.net = nn.Sequential(block(3, 16, 2), block(16, 32, 2), block(32, 64), nn.Conv2d(64, 1 + len(ALPHABET), (4, 1)))

    def forward(self, images: Tensor) -> Tensor:
        return self.net(images).squeeze(2)

    def loss(self, scores: Tensor, targets: Named) -> Tensor:
        text = targets["text"]
        lengths = (text > 0).sum(1)
        columns = torch.full_like(lengths, scores.shape[2])
        each = F.ctc_loss(scores.permute(2, 0, 1).log_softmax(2), text.clamp(min=0), columns, lengths, reduction="none", zero_infinity=True)
        return (each * (text[:, 0] >= 0)).sum()

    def predict(self, scores: Tensor) -> Named:
        best = scores.argmax(1)
        # Repetitions become blanks, which Convoy leaves out.
        return {"text": best * (best != F.pad(best[:, :-1], (1, 0)))}


def model() -> nn.Module:
    return Net()

"""Instance masks."""
from typing import ClassVar

import torch
from layers import Named, UNet
from torch import Tensor, nn
from torch.nn import functional as F

MOST_OBJECTS = 8


def pixels(like: Tensor) -> Tensor:
    """Row and column of each pixel: [pixels, 2]."""
    return torch.cartesian_prod(*(torch.arange(side, dtype=like.dtype, device=like.device) for side in like.shape[2:]))


class Net(UNet):
    targets: ClassVar = {"instances": "instances"}

    def __init__(self) -> None:
        # Whether a pixel is of an object, how near it is to a centre, and the offset to it in steps of 8 pixels.
        super().__init__(4)

    def loss(self, outputs: Tensor, targets: Named) -> Tensor:
        numbers, said = targets["instances"].flatten(1), outputs.flatten(2).mT
        members = (numbers[..., None] == torch.arange(1, MOST_OBJECTS + 1, device=numbers.device)).float()
        centres = members.mT @ pixels(outputs) / members.sum(1).clamp(min=1)[..., None]
        offsets, inside = members @ centres - pixels(outputs), members.sum(2)
        wanted = torch.stack([inside, inside * torch.exp(-offsets.square().sum(2) / 18)], 2)
        each = F.binary_cross_entropy_with_logits(said[..., :2], wanted, reduction="none").sum(2) + inside * (said[..., 2:] - offsets / 8).abs().sum(2)
        return (each * (numbers >= 0)).mean(1).sum()

    def predict(self, outputs: Tensor) -> Named:
        nearness, said = outputs[:, 1:2].sigmoid(), outputs.flatten(2).mT
        peaks, places = (nearness * (nearness == F.max_pool2d(nearness, 9, 1, 4))).flatten(1).topk(MOST_OBJECTS)
        pointed = pixels(outputs) + 8 * said[..., 2:]
        distances = (pointed[:, :, None] - pixels(outputs)[places][:, None]).square().sum(3).masked_fill(peaks[:, None] < 0.2, torch.inf)
        return {"instances": ((1 + distances.argmin(2)) * (said[..., 0] > 0)).reshape(-1, *outputs.shape[2:])}


def model() -> nn.Module:
    return Net()

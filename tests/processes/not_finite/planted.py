"""A small detector whose epoch N has the fault `faults[N]`, in the sample `PLANTED`."""

import math

import torch
from torch import nn

PLANTED = 29


class Pictures(torch.utils.data.Dataset):
    def __init__(self, faults):
        self.faults, self.epoch = faults, 0
        self.files = [f"pictures/{index}.png" for index in range(48)]

    def set_epoch(self, epoch):
        self.epoch = epoch

    def __len__(self):
        return len(self.files)

    def __getitem__(self, index):
        generator = torch.Generator().manual_seed(index)
        sample = {
            "image": torch.randn(3, 8, 8, generator=generator),
            "box": torch.tensor([1.0, 1.0, 5.0, 6.0]),
            "depth": torch.tensor(1.0),
            "visibility": torch.tensor(1.0),
            "reach": torch.tensor(1.0),
            "cosine": torch.tensor(0.0),
            "label": index % 3,
            # Both are intended, and must not be blamed.
            "mask": torch.tensor([0.0, 0.0, 0.0, -math.inf]),
            "unknown": torch.tensor(math.nan),
        }
        fault = self.faults[self.epoch] if self.epoch < len(self.faults) else None
        if fault == "cosine above 1":
            sample["cosine"] += 1.5
        if index == PLANTED:
            plant(fault, sample)
        return sample


def plant(fault, sample):
    pixels = {"NaN pixel": math.nan, "marker of no data": -3.4e38}
    if fault in pixels:
        sample["image"][1, 2, 3] = pixels[fault]
    elif fault == "box of zero width":
        sample["box"][2] = sample["box"][0]
    elif fault == "infinite target":
        sample["depth"] += math.inf
    elif fault == "log(0)":
        sample["visibility"] *= 0
    elif fault == "fully masked row":
        sample["mask"] -= math.inf
    elif fault == "sqrt(0)":
        sample["reach"] *= 0


class Network(nn.Module):
    def __init__(self):
        super().__init__()
        self.stem = nn.Sequential(
            nn.Conv2d(3, 4, 3), nn.BatchNorm2d(4), nn.ReLU(inplace=True), nn.Flatten()
        )
        self.head = nn.Sequential(nn.Linear(144, 16), nn.ReLU(), nn.Linear(16, 8))

    def forward(self, images, mask):
        outputs = self.head(self.stem(images))
        weights = (outputs[:, :4] + mask).softmax(1)
        return outputs[:, :3] + weights[:, :3], outputs[:, 4:]


def model():
    return Network()


def dataset(faults=()):
    return Pictures(faults)


def loss(model, batch, progress):
    logits, numbers = model(batch["image"], batch["mask"])
    size = batch["box"][:, 2:] - batch["box"][:, :2]
    aspect = size[:, 1] / size[:, 0]
    seen = (numbers[:, 1].sigmoid().clamp_min(0.01) * batch["visibility"]).log()
    distance = (numbers[:, 2] * batch["reach"]).square().sqrt()
    angle = (batch["cosine"] + 0.1 * numbers[:, 3].tanh()).acos()
    errors = (numbers[:, 0] - aspect).square() + (numbers[:, 3] - batch["depth"]).square()
    return (
        nn.functional.cross_entropy(logits, batch["label"], reduction="none")
        + errors
        - seen
        + distance
        + angle
    )


def optimizer(model, steps, learning_rate=0.01):
    return torch.optim.SGD(model.parameters(), learning_rate, momentum=0.9)

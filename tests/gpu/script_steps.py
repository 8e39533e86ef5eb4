"""Functions for the tiny script: a frozen backbone, an unused head, and a subclass in the batch."""

import gpu_stand_in
import torch
from tiny import Network
from torch import nn


class Marked(torch.Tensor):
    pass


class Attention(torch.autograd.Function):
    """The stand-in has no fused attention, but a function in Python may contain some."""

    @staticmethod
    def forward(context, values):
        return values.clone()

    @staticmethod
    def backward(context, gradient):
        assert not torch.is_deterministic_algorithms_warn_only_enabled()
        return gradient


class Staged(Network):
    def __init__(self):
        super().__init__(dropout=0.2)
        self.backbone = nn.Sequential(nn.Linear(8, 600), nn.Linear(600, 600), nn.Linear(600, 8))
        self.unused = nn.Linear(8, 8)


def model(frozen_steps=100):
    torch.set_float32_matmul_precision("high")
    network = Staged()
    network.backbone.requires_grad_(False)
    network.frozen_steps = frozen_steps
    return network


def collate(samples):
    points, labels, indexes = torch.utils.data.default_collate(samples)
    return points.as_subclass(Marked), labels, indexes


def loss(model, batch, progress):
    points, labels, _ = batch
    assert type(points) is Marked and points.is_cuda
    model.backbone.requires_grad_(progress.step >= model.frozen_steps)
    points = points.as_subclass(torch.Tensor)
    logits = model.layers(points + model.backbone(points))
    losses = nn.functional.cross_entropy(Attention.apply(logits), labels, reduction="none")
    # These must cost no further wait.
    return {"loss": losses, "by sample": 2 * losses, "largest": logits.max(), "number": 1.5}


def optimizer(model, steps):
    return torch.optim.SGD(model.parameters(), 0.02, momentum=0.9, foreach=True)


def after_step(model, progress):
    assert torch.backends.cudnn.allow_tf32 and torch.get_float32_matmul_precision() == "high"
    assert torch.backends.cuda.flash_sdp_enabled()
    gpu_stand_in.end_step()

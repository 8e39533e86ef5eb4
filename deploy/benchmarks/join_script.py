"""The script of join.py's jobs. Each process notes the end of its steps in a file of its own."""

import os
import time
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

IS_RESNET = os.environ["MODEL"] == "resnet18"
STATE_MB = int(os.environ["STATE_MB"])
NOTES = Path(os.environ["NOTES_FOLDER"])
WIDTH = 500
# A weight and AdamW's two moments, in 32 bits each.
LAYER_BYTES = 12 * WIDTH * WIDTH


def dataset() -> Any:
    shape = (3, 32, 32) if IS_RESNET else (WIDTH,)
    return torch.utils.data.TensorDataset(torch.randn(20_000, *shape))


def model() -> nn.Module:
    if IS_RESNET:
        from torchvision.models import resnet18

        return resnet18(num_classes=10)
    layers = max(1, round(STATE_MB * 1e6 / LAYER_BYTES))
    return nn.ModuleList(nn.Linear(WIDTH, WIDTH, bias=False) for _ in range(layers))


def optimizer(model: nn.Module, steps: int) -> Any:
    return torch.optim.AdamW(model.parameters(), lr=1e-5, fused=True)


def loss(model: Any, batch: list[Tensor], progress: Any) -> Any:
    (points,) = batch
    if IS_RESNET:
        return model(points).square().mean()
    outputs = torch.stack([layer(points) for layer in model])
    return (outputs - points).square().mean()


def after_step(model: nn.Module, progress: Any) -> None:
    # Step 0 is also computed by the checks of a worker that starts.
    if progress.step > 0:
        with (NOTES / f"{os.getpid()}.steps").open("a") as file:
            print(progress.step, time.time(), file=file)

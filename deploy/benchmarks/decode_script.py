"""The script of `decode.py`. Its model is one number, so the job only waits for its batches."""

import os
import time
from typing import Any

import torch
from torch import Tensor, nn
from torchvision.io import ImageReadMode, decode_jpeg
from torchvision.transforms import v2

# These batches are not timed, since both sides begin by filling their shuffle buffers.
WARM_UP_BATCHES = 10
RESULT_MARKER = "samples per second: "
# The environment keeps the start time, since Convoy's checks would report a global that changes.
START_VARIABLE = "BENCHMARK_START"

Sample = tuple[Tensor, int]


def decode(sample: dict[str, Any], crop: int = 224) -> Sample:
    encoded = torch.frombuffer(bytearray(sample["jpg"]), dtype=torch.uint8)
    image = decode_jpeg(encoded, mode=ImageReadMode.RGB)
    top, left, height, width = v2.RandomResizedCrop.get_params(image, [0.08, 1.0], [0.75, 1.33])
    image = v2.functional.resized_crop(image, top, left, height, width, [crop, crop])
    return image, len(sample["txt"].split())


def record_batch(number: int, batches: int, batch_size: int) -> None:
    """Call this after each of the `batches`, counted from 1. The last call prints the result."""
    now = time.monotonic()
    if number == WARM_UP_BATCHES:
        os.environ[START_VARIABLE] = str(now)
    if number == batches and START_VARIABLE in os.environ:
        samples = (batches - WARM_UP_BATCHES) * batch_size
        print(f"{RESULT_MARKER}{samples / (now - float(os.environ[START_VARIABLE]))}", flush=True)


def model() -> nn.Module:
    return nn.Linear(1, 1, bias=False)


def optimizer(model: nn.Module, steps: int) -> torch.optim.Optimizer:
    return torch.optim.SGD(model.parameters(), 0.0)


def loss(model: nn.Linear, batch: list[Tensor], progress: Any) -> Tensor:
    return model.weight.sum()


def after_step(model: nn.Module, progress: Any, global_batch: int, steps_per_epoch: int) -> None:
    record_batch(progress.step + 1, steps_per_epoch, global_batch)

"""The training script that `convoy doctor` tests. Run directly, it trains the same steps with DDP.

In both cases it writes the median step time to `step-ms.txt` in `CONVOY_OUTPUT_DIR`.
"""

import argparse
import itertools
import os
import statistics
import tempfile
import time
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils import data

CLASSES = 4
WARM_UP_STEPS = 10
LOADERS = 2


class Images(data.Dataset):
    """Repeats a few random images, so that data loading is not a bottleneck."""

    def __init__(self, samples: int, side: int) -> None:
        generator = torch.Generator().manual_seed(0)
        self.images = torch.randn(4 * CLASSES, 3, side, side, generator=generator)
        self.samples = samples

    def __len__(self) -> int:
        return self.samples

    def __getitem__(self, index: int) -> tuple[Tensor, int]:
        return self.images[index % len(self.images)], index % CLASSES


class Stopwatch:
    def __init__(self) -> None:
        self.times: list[float] = []

    def end_step(self, is_last: bool) -> None:
        self.times.append(time.perf_counter())
        # A worker that has joined late may have no measurement.
        if is_last and (pairs := list(itertools.pairwise(self.times[WARM_UP_STEPS:]))):
            median_ms = 1000 * statistics.median(end - start for start, end in pairs)
            Path(os.environ["CONVOY_OUTPUT_DIR"], "step-ms.txt").write_text(f"{median_ms:12.3f}")


STOPWATCH = Stopwatch()


def dataset(samples: int, side: int) -> Images:
    return Images(samples, side)


def model(width: int) -> nn.Module:
    layers: list[nn.Module] = []
    channels = [3, *(width * factor for factor in (1, 1, 2, 2, 4, 4, 8, 8, 8, 8))]
    for index, (inputs, outputs) in enumerate(itertools.pairwise(channels)):
        stride = 2 if outputs > inputs or index == 0 else 1
        convolution = nn.Conv2d(inputs, outputs, 3, stride, padding=1, bias=False)
        layers += [convolution, nn.BatchNorm2d(outputs), nn.ReLU()]
    return nn.Sequential(*layers, nn.Flatten(2), GlobalMean(), nn.Linear(channels[-1], CLASSES))


class GlobalMean(nn.Module):
    def forward(self, features: Tensor) -> Tensor:
        return features.mean(2)


def loss(model: nn.Module, batch: Any, progress: Any) -> Tensor:
    images, labels = batch
    return nn.functional.cross_entropy(model(images), labels)


def optimizer(model: nn.Module, steps: int) -> torch.optim.Optimizer:
    return torch.optim.SGD(model.parameters(), lr=0.01, momentum=0.9)


def after_step(model: nn.Module, progress: Any) -> None:
    STOPWATCH.end_step(progress.step + 1 == progress.steps)


def train_with_ddp(rank: int, options: argparse.Namespace, rendezvous: str) -> None:
    device = torch.device("cuda", rank) if options.gpus else torch.device("cpu")
    if options.gpus:
        torch.cuda.set_device(device)
    torch.set_num_threads(1)
    backend = "nccl" if options.gpus else "gloo"
    torch.distributed.init_process_group(backend, rendezvous, world_size=options.workers, rank=rank)
    network = nn.parallel.DistributedDataParallel(model(options.width).to(device))
    images = dataset(options.samples, options.side)
    loader = data.DataLoader(
        images,
        options.global_batch // options.workers,
        sampler=data.DistributedSampler(images),
        num_workers=LOADERS,
        pin_memory=options.gpus,
        multiprocessing_context="fork",
    )
    sgd = optimizer(network, len(loader))
    for step, batch in enumerate(loader):
        sgd.zero_grad()
        value = loss(network, [tensor.to(device, non_blocking=True) for tensor in batch], None)
        value.backward()
        sgd.step()
        # Wait for the GPU once per step, as Convoy does.
        value.item()
        STOPWATCH.end_step(step + 1 == len(loader))
    torch.distributed.destroy_process_group()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("workers", "global-batch", "samples", "side", "width"):
        parser.add_argument(f"--{name}", type=int, required=True)
    parser.add_argument("--gpus", action="store_true")
    options = parser.parse_args()
    # All processes are on this machine.
    os.environ["GLOO_SOCKET_IFNAME"] = os.environ["NCCL_SOCKET_IFNAME"] = "lo"
    with tempfile.TemporaryDirectory(dir=".") as folder:
        rendezvous = Path(folder, "rendezvous").absolute().as_uri()
        torch.multiprocessing.spawn(train_with_ddp, (options, rendezvous), options.workers)


if __name__ == "__main__":
    main()

"""Compares `convoy predict` with a PyTorch script that uses a DataLoader. Both use all cores.

    python3 predict.py MODEL.safetensors IMAGES

MODEL is a built-in ResNet-18 classifier, and IMAGES is a folder of JPEG files.

Convoy's time is that of the whole command. PyTorch's time begins after its imports, when it loads
the model. The order of the contenders rotates from round to round.
"""

import argparse
import functools
import os
import statistics
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import torch
from PIL import Image
from safetensors.torch import load_file
from torch.utils.data import DataLoader, Dataset
from torchvision import models, transforms

PREPARE = transforms.Compose(
    [
        transforms.Resize(256),
        transforms.CenterCrop(224),
        transforms.ToTensor(),
        transforms.Normalize([0.485, 0.456, 0.406], [0.229, 0.224, 0.225]),
    ]
)


class Images(Dataset):
    def __init__(self, files: list[Path]) -> None:
        self.files = files

    def __len__(self) -> int:
        return len(self.files)

    def __getitem__(self, index: int) -> torch.Tensor:
        return PREPARE(Image.open(self.files[index]).convert("RGB"))


def with_pytorch(model: Path, files: list[Path], workers: int) -> None:
    weights = load_file(model)
    net = models.resnet18(num_classes=len(weights["fc.bias"]))
    net.load_state_dict(weights)
    net.eval().to(memory_format=torch.channels_last)
    with torch.inference_mode():
        for batch in DataLoader(Images(files), batch_size=32, num_workers=workers):
            net(batch.contiguous(memory_format=torch.channels_last)).softmax(1).argmax(1).tolist()


def with_convoy(model: Path, folder: Path) -> None:
    subprocess.run(
        ["convoy", "predict", model, folder, "-o", "csv"], check=True, capture_output=True
    )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("model", type=Path)
    parser.add_argument("images", type=Path)
    parser.add_argument("--rounds", type=int, default=7)
    arguments = parser.parse_args()
    files = sorted(
        file for file in arguments.images.iterdir() if file.suffix.lower() in (".jpg", ".jpeg")
    )
    contenders: dict[str, Callable[[], None]] = {
        "Convoy": functools.partial(with_convoy, arguments.model, arguments.images)
    }
    for workers in (0, len(os.sched_getaffinity(0))):
        contenders[f"PyTorch, {workers} loader workers"] = functools.partial(
            with_pytorch, arguments.model, files, workers
        )
    names = list(contenders)
    rates: dict[str, list[float]] = {name: [] for name in names}
    for turn in range(arguments.rounds):
        for name in names[turn % len(names) :] + names[: turn % len(names)]:
            began = time.monotonic()
            contenders[name]()
            rates[name].append(len(files) / (time.monotonic() - began))
    for name in names:
        ratios = [ours / theirs for ours, theirs in zip(rates["Convoy"], rates[name], strict=True)]
        print(
            f"{name}: {statistics.median(rates[name]):.0f} images/s; Convoy's rate is "
            f"{statistics.median(ratios):.2f} [{min(ratios):.2f} - {max(ratios):.2f}] times this "
            "rate"
        )


if __name__ == "__main__":
    main()

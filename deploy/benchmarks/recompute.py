"""Compares `training.recompute` with torch.utils.checkpoint around each block, on one thread.

    python3 recompute.py resnet50|unet

Activation memory is a process's peak resident size, minus that of the same training on tiny images.
Convoy and PyTorch are each compared with their own run without recomputation. The order of the runs
rotates from round to round.
"""

import argparse
import functools
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

import torch
import unet
from PIL import Image
from torch import nn
from torch.nn import functional as F
from torch.utils.checkpoint import checkpoint
from torchvision.models import resnet

STEPS, CLASSES, TINY_SIDE = 2, 2, 32


@dataclass
class Case:
    source: list[str]
    side: int
    batch: int
    has_masks: bool


CASES = {
    "resnet50": Case(["torchvision:resnet50", "--untrained"], 224, 16, has_masks=False),
    "unet": Case([unet.__file__], 1024, 2, has_masks=True),
}


def measured(command: list[str], folder: Path) -> tuple[str, float]:
    """Runs the command, and returns its output and the peak memory of its largest process in MB."""
    with subprocess.Popen(
        command, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        assert process.stdout
        printed = process.stdout.read()
        # `wait4` also returns the resource usage, with `ru_maxrss` in KiB.
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = status
    if status:
        sys.exit(printed)
    return printed, usage.ru_maxrss * 1024 / 1e6


# Writes noise images of `side` pixels, a job spec and the exported network into `folder`.
def prepare(case: Case, side: int, folder: Path) -> None:
    for split, count in (("train", STEPS * case.batch), ("test", CLASSES)):
        for index in range(count):
            image = Image.effect_noise((side, side), 50)
            files = {
                "images": image.convert("RGB"),
                "masks": image.point(lambda value: value % CLASSES),
            }
            # With masks, the folders are "images" and "masks". Otherwise each class has a folder.
            for name, content in (
                files.items() if case.has_masks else [(str(index % CLASSES), files["images"])]
            ):
                (folder / split / name).mkdir(parents=True, exist_ok=True)
                content.save(folder / split / name / f"{index}.png")
    (folder / "job.toml").write_text(f"""name = "recompute"
        model = {{ file = "net.graph" }}
        data = {{ format = "images", train = "train", test = "test", image_size = {side} }}
        training = {{ epochs = 1, global_batch = {case.batch}, image_cache_mb = 0 }}
        optimizer = {{ name = "sgd", learning_rate = 0.01, momentum = 0.9 }}
        elastic = {{ max_workers = 1 }}
        checkpoints = {{ folder = "checkpoints" }}""")
    measured(
        [
            "convoy",
            "model",
            "export",
            *case.source,
            "-o",
            "net.graph",
            f"--classes={CLASSES}",
            f"--size={side}",
        ],
        folder,
    )


def setting(recompute: bool) -> str:
    return f"--set=training.recompute={str(recompute).lower()}"


def with_convoy(folder: Path, recompute: bool) -> tuple[float, float]:
    """Returns images per second and peak memory in MB."""
    _, peak = measured(
        ["convoy", "run", "job.toml", "--workers=1", "--summary=summary.json", setting(recompute)],
        folder,
    )
    summary = json.loads((folder / "summary.json").read_text())
    # Collect the hash of each run's weights, so that `compare` can show whether they differ.
    with (folder / "weights").open("a") as file:
        print(summary["weights_sha256"], file=file)
    return summary["images_per_second"], peak


def with_pytorch(name: str, side: int, folder: Path, recompute: bool) -> tuple[float, float]:
    printed, peak = measured(
        [sys.executable, __file__, name, f"--train={side}", *["--checkpoint"] * recompute], folder
    )
    return float(printed.split()[-1]), peak


# Trains with plain PyTorch, and returns images per second. The first step is not timed.
def train(case: Case, side: int, recompute: bool) -> float:
    torch.set_num_threads(1)
    net = (unet.model(CLASSES) if case.has_masks else resnet.resnet50(num_classes=CLASSES)).to(
        memory_format=torch.channels_last
    )
    blocks: list[nn.Module] = (
        [*net.down, *net.up]
        if case.has_masks
        else [one for one in net.modules() if isinstance(one, resnet.Bottleneck)]
    )
    for block in blocks if recompute else []:
        block.forward = functools.partial(checkpoint, block.forward, use_reentrant=False)
    images = torch.randn(case.batch, 3, side, side).contiguous(memory_format=torch.channels_last)
    labels = torch.randint(CLASSES, (case.batch, side, side) if case.has_masks else (case.batch,))
    optimizer, began = torch.optim.SGD(net.parameters(), 0.01, momentum=0.9), 0.0
    for step in range(STEPS + 1):
        began = time.monotonic() if step == 1 else began
        optimizer.zero_grad()
        F.cross_entropy(net(images), labels).backward()
        optimizer.step()
    return STEPS * case.batch / (time.monotonic() - began)


def compare(name: str, rounds: int, folder: Path) -> None:
    case, large, tiny = CASES[name], folder / "large", folder / "tiny"
    prepare(case, case.side, large)
    prepare(case, TINY_SIDE, tiny)
    # The peak memory on tiny images stands for everything except activations.
    base = {
        "Convoy": with_convoy(tiny, False)[1],
        "PyTorch": with_pytorch(name, TINY_SIDE, tiny, False)[1],
    }
    # From here on, a `side` is a contender, "Convoy" or "PyTorch", and not an image size. A result
    # is (images per second, peak MB).
    sides = {
        "Convoy": functools.partial(with_convoy, large),
        "PyTorch": functools.partial(with_pytorch, name, case.side, large),
    }
    turns = [(side, recompute) for side in sides for recompute in (False, True)]
    results: dict[tuple[str, bool], list[tuple[float, float]]] = {turn: [] for turn in turns}
    for first in range(rounds):
        for side, recompute in turns[first % len(turns) :] + turns[: first % len(turns)]:
            results[side, recompute].append(sides[side](recompute))
            print(
                side,
                setting(recompute),
                "{:.3f} images/s, {:.0f} MB".format(*results[side, recompute][-1]),
                flush=True,
            )
    for side in sides:
        # The activation memory without recomputation (`plain`) and with it (`twice`).
        plain, twice = (
            statistics.median(peak for _, peak in results[side, recompute]) - base[side]
            for recompute in (False, True)
        )
        times = [
            without[0] / with_it[0]
            for without, with_it in zip(results[side, False], results[side, True], strict=True)
        ]
        print(
            f"{side}: activations {plain:.0f} -> {twice:.0f} MB ({twice / plain:.2f}) above "
            f"{base[side]:.0f} MB; time {statistics.median(times):.2f} [{min(times):.2f} - "
            f"{max(times):.2f}]"
        )
    print(
        "number of distinct final weights among Convoy's runs:",
        len(set((large / "weights").read_text().split())),
    )
    for recompute in (False, True):
        print(
            setting(recompute),
            measured(["convoy", "validate", "job.toml", setting(recompute)], large)[0].splitlines()[
                -1
            ],
        )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("case", choices=CASES)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--train", type=int, metavar="SIDE", help=argparse.SUPPRESS)
    parser.add_argument("--checkpoint", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.train:
        print(train(CASES[arguments.case], arguments.train, arguments.checkpoint))
        return
    with tempfile.TemporaryDirectory() as folder:
        compare(arguments.case, arguments.rounds, Path(folder))


if __name__ == "__main__":
    main()

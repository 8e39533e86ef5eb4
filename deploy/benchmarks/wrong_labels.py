"""Swaps 5% of Fashion-MNIST's labels, and finds them with `convoy samples` and with cleanlab.

    python3 wrong_labels.py .data/fashion-mnist SCRATCH

Needs `convoy` on the PATH, and for the comparison torch, scikit-learn and cleanlab.
"""

import argparse
import contextlib
import gzip
import json
import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TypeAlias

import numpy as np
import numpy.typing as npt
import torch
from torch import nn

Integers: TypeAlias = npt.NDArray[np.int64]

CLASSES = 10
SWAPPED_SHARE = 0.05
TOP = 1000
BATCH = 128
MEAN, STD = 0.2860, 0.3530
LABELS_HEADER_BYTES, IMAGES_HEADER_BYTES = 8, 16

SPEC = """name = "swapped"
model = {{ name = "small_cnn", classes = {classes} }}
training.epochs = {epochs}
training.global_batch = {batch}
training.data_shards = 1
training.seed = {seed}
training.threads_per_worker = 1
optimizer.name = "sgd"
optimizer.learning_rate = 0.05
optimizer.momentum = 0.9
optimizer.nesterov = true
optimizer.weight_decay = 5e-4
schedule = {{ name = "cosine", warmup_epochs = 0.5 }}
checkpoints = {{ folder = "checkpoints" }}

[data]
format = "idx"
train_images = "{data}/train-images-idx3-ubyte.gz"
train_labels = "swapped-labels-idx1-ubyte"
test_images = "{data}/t10k-images-idx3-ubyte.gz"
test_labels = "{data}/t10k-labels-idx1-ubyte.gz"
mean = [{mean}]
std = [{std}]
"""


@contextlib.contextmanager
def timed(name: str) -> Iterator[None]:
    """Prints the elapsed time, and the CPU time of this process and its children."""
    before, began = sum(os.times()[:4]), time.monotonic()
    yield
    print(
        f"{name}: {time.monotonic() - began:.1f} s, {sum(os.times()[:4]) - before:.1f} s of CPU",
        flush=True,
    )


def swap_labels(data: Path, scratch: Path, seed: int) -> tuple[Integers, Integers]:
    """Gives some samples one of the other classes. Returns all labels, and the swapped indexes."""
    file = gzip.decompress((data / "train-labels-idx1-ubyte.gz").read_bytes())
    labels = np.frombuffer(file, np.uint8, offset=LABELS_HEADER_BYTES).astype(np.int64)
    generator = np.random.default_rng(seed)
    swapped = generator.choice(len(labels), round(SWAPPED_SHARE * len(labels)), replace=False)
    # A shift by 1 to CLASSES - 1 always gives another class.
    labels[swapped] = (labels[swapped] + generator.integers(1, CLASSES, len(swapped))) % CLASSES
    (scratch / "swapped-labels-idx1-ubyte").write_bytes(
        file[:LABELS_HEADER_BYTES] + labels.astype(np.uint8).tobytes()
    )
    return labels, swapped


def rank_with_convoy(data: Path, scratch: Path, epochs: int, seed: int) -> Integers:
    def convoy(line: str) -> bytes:
        return subprocess.run(
            ["convoy", *line.split(), "--work-dir", "runs"],
            cwd=scratch,
            check=True,
            stdout=subprocess.PIPE,
        ).stdout

    spec = SPEC.format(
        data=data.resolve(),
        classes=CLASSES,
        epochs=epochs,
        batch=BATCH,
        seed=seed,
        mean=MEAN,
        std=STD,
    )
    (scratch / "swapped.toml").write_text(spec)
    with timed("convoy run"):
        convoy("run swapped.toml --workers 1 --plain --summary summary.json")
    job = json.loads((scratch / "summary.json").read_text())["job"]
    with timed("convoy samples"):
        convoy(f"samples {job} --top {TOP}")
    samples = json.loads(convoy(f"samples {job} --all -o json"))["samples"]
    recorded_bytes = sum(
        file.stat().st_size for file in (scratch / "checkpoints" / job).glob("losses-*")
    )
    print(f"recorded: {recorded_bytes / len(samples) / epochs:.2f} bytes for each sample and epoch")
    return np.array([sample["index"] for sample in samples])


def train_small_cnn(images: torch.Tensor, labels: torch.Tensor, epochs: int) -> nn.Module:
    """Trains the same network with the same recipe as SPEC, in plain PyTorch."""

    def block(inputs: int, outputs: int) -> list[nn.Module]:
        return [
            nn.Conv2d(inputs, outputs, 3, padding=1, bias=False),
            nn.BatchNorm2d(outputs),
            nn.MaxPool2d(2),
            nn.ReLU(),
        ]

    net = nn.Sequential(
        *block(1, 32),
        *block(32, 64),
        nn.Flatten(),
        nn.Linear(64 * 7 * 7, 256),
        nn.ReLU(),
        nn.Linear(256, CLASSES),
    )
    net.to(memory_format=torch.channels_last)
    optimizer = torch.optim.SGD(
        net.parameters(), 0.05, momentum=0.9, nesterov=True, weight_decay=5e-4
    )
    # The double negation rounds the number of batches up.
    steps = epochs * -(-len(labels) // BATCH)
    schedule = torch.optim.lr_scheduler.OneCycleLR(
        optimizer, 0.05, steps, pct_start=0.5 / epochs, cycle_momentum=False
    )
    for _ in range(epochs):
        for batch in torch.randperm(len(labels)).split(BATCH):
            optimizer.zero_grad()
            nn.functional.cross_entropy(net(images[batch]), labels[batch]).backward()
            optimizer.step()
            schedule.step()
    return net.eval()


def rank_with_cleanlab(
    data: Path, labels: Integers, epochs: int, folds: int, seed: int
) -> Integers:
    from cleanlab.filter import find_label_issues
    from sklearn.model_selection import StratifiedKFold

    torch.set_num_threads(1)
    torch.manual_seed(seed)
    pixels = np.frombuffer(
        gzip.decompress((data / "train-images-idx3-ubyte.gz").read_bytes()),
        np.uint8,
        offset=IMAGES_HEADER_BYTES,
    )
    images = (torch.tensor(pixels).reshape(-1, 1, 28, 28) / 255 - MEAN) / STD
    probabilities = np.zeros((len(labels), CLASSES))
    with timed(f"cross-validation in {folds} folds"):
        for train, held_out in StratifiedKFold(folds, shuffle=True, random_state=seed).split(
            labels, labels
        ):
            net = train_small_cnn(images[train], torch.tensor(labels[train]), epochs)
            with torch.inference_mode():
                probabilities[held_out] = torch.cat(
                    [net(batch).softmax(1) for batch in images[held_out].split(BATCH)]
                ).numpy()
    with timed("find_label_issues"):
        return np.array(
            find_label_issues(
                labels, probabilities, return_indices_ranked_by="self_confidence", n_jobs=1
            )
        )


def print_shares(name: str, ranked: Integers, swapped: Integers) -> None:
    for count in (TOP, len(swapped)):
        print(
            f"{name}: {np.isin(ranked[:count], swapped).mean():.1%} of the {len(ranked[:count]):,} "
            "most suspicious samples have a swapped label",
            flush=True,
        )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("data", type=Path)
    parser.add_argument("scratch", type=Path)
    parser.add_argument("--epochs", type=int, default=3)
    parser.add_argument("--folds", type=int, default=3)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--only", choices=["convoy", "cleanlab"])
    arguments = parser.parse_args()
    arguments.scratch.mkdir(parents=True, exist_ok=True)
    labels, swapped = swap_labels(arguments.data, arguments.scratch, arguments.seed)
    if arguments.only != "cleanlab":
        print_shares(
            "Convoy",
            rank_with_convoy(arguments.data, arguments.scratch, arguments.epochs, arguments.seed),
            swapped,
        )
    if arguments.only != "convoy":
        print_shares(
            "cleanlab",
            rank_with_cleanlab(
                arguments.data, labels, arguments.epochs, arguments.folds, arguments.seed
            ),
            swapped,
        )


if __name__ == "__main__":
    main()

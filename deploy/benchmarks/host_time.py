"""Measures the CPU time that Convoy's Python adds to a step of a script with ranks.

    python3 host_time.py TREE...

Each TREE is a checkout of Convoy. The model is a ResNet-50 with all its 320 tensors, but with so
few channels that their sizes don't matter. Needs the packages of `cargo xtask test python`, and
`CONVOY_BIN_DIR` unless each tree has been built.
"""

import argparse
import functools
import multiprocessing
import os
import runpy
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from importlib import import_module
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, NamedTuple

WORKERS = 2
UNTIMED_STEPS = 3
SCRIPT = """
import torch
from torch import nn
from torch.nn.parallel import DistributedDataParallel
from torchvision.models.resnet import Bottleneck, resnet50

def tiny_resnet50():
    model = resnet50(num_classes=1)
    model.conv1 = nn.Conv2d(3, 8, 3, bias=False)
    model.bn1 = nn.BatchNorm2d(8)
    for layer in (model.layer1, model.layer2, model.layer3, model.layer4):
        projection = nn.Sequential(nn.Conv2d(8, 8, 1, bias=False), nn.BatchNorm2d(8))
        for index in range(len(layer)):
            layer[index] = Bottleneck(8, 2, downsample=None if index else projection)
    model.fc = nn.Linear(8, 4)
    return model

def dataset():
    return torch.utils.data.TensorDataset(torch.randn(64, 3, 4, 4), torch.arange(64) % 4)

def state_of(model):
    sgd = torch.optim.SGD(model.parameters(), 1e-4, momentum=0.9, foreach=True)
    return {"model": model, "sgd": sgd, "decay": torch.optim.lr_scheduler.StepLR(sgd, 1000)}

def setup():
    return state_of(DistributedDataParallel(tiny_resnet50()))

def step(state, batch, progress):
    loss = nn.functional.cross_entropy(state["model"](batch[0]), batch[1])
    state["sgd"].zero_grad()
    loss.backward()
    state["sgd"].step()
    state["decay"].step()
    return loss
"""


class StepTimes(NamedTuple):
    """Milliseconds that Convoy adds: to the script's `step`, and before and after it."""

    inside: float
    around: float


def time_calls(owner: Any, name: str, seconds: dict[str, float]) -> None:
    """Makes the method add its CPU time to `seconds[name]`, less that of nested timed methods."""
    method = getattr(owner, name)
    seconds[name] = 0.0

    @functools.wraps(method)
    def timed(*arguments: Any) -> Any:
        start = time.process_time() - sum(seconds.values())
        try:
            return method(*arguments)
        finally:
            seconds[name] += time.process_time() - sum(seconds.values()) - start

    setattr(owner, name, timed)


def plain_step() -> Callable[[], float]:
    """Returns a function that runs the script's step without Convoy, and returns its seconds."""
    script = runpy.run_path("train.py")
    state = script["state_of"](script["tiny_resnet50"]())
    batch = script["dataset"]()[:4]

    def run() -> float:
        start = time.process_time()
        script["step"](state, batch, None)
        return time.process_time() - start

    return run


def serve(tree: Path, connection: Connection) -> None:
    """Trains a step for each message, on the workers of the tree's unit tests."""
    sys.path.insert(0, str(tree / "worker/python/tests"))

    import_module("support.package").load()
    groups = import_module("support.groups")
    runner = import_module("convoy_worker.ranks.runner")
    seconds: dict[str, float] = {}
    for name in ("own_ranks", "train", "commit", "fetch"):
        time_calls(runner.RankRunner, name, seconds)
    time_calls(runner.Lockstep, "run", seconds)
    # This stands in for the Rust half.
    time_calls(groups.Exchange, "submit", seconds)
    groups.Worker.seconds = lambda _: seconds
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        Path("train.py").write_text(SCRIPT)
        project = import_module("support.projects").Project().set(python={"form": "step"})
        project.set(training={"data_shards": WORKERS, "global_batch": 4 * WORKERS, "epochs": 1000})
        run_plain = plain_step()
        group = groups.Group(project, WORKERS)
        before = seconds
        while connection.recv():
            group.step()
            after = group.workers[0].call("seconds")
            taken = {name: after[name] - before[name] for name in after}
            before = after
            inside = taken["run"] - run_plain()
            around = taken["own_ranks"] + taken["train"] + taken["commit"]
            connection.send(StepTimes(1000 * inside, 1000 * around))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("trees", nargs="+", type=Path)
    parser.add_argument("--steps", type=int, default=60)
    arguments = parser.parse_args()
    os.environ["OMP_NUM_THREADS"] = "1"
    connections = {}
    for tree in arguments.trees:
        connections[tree], other_end = multiprocessing.Pipe()
        multiprocessing.Process(target=serve, args=(tree.resolve(), other_end)).start()
        other_end.close()
    results: dict[Path, list[StepTimes]] = {tree: [] for tree in connections}
    for _ in range(UNTIMED_STEPS + arguments.steps):
        for tree, connection in connections.items():
            connection.send(True)
            results[tree].append(connection.recv())
    for tree, connection in connections.items():
        connection.send(False)
        steps = results[tree][UNTIMED_STEPS:]
        low, total, high = statistics.quantiles(map(sum, steps))
        inside = statistics.median(step.inside for step in steps)
        around = statistics.median(step.around for step in steps)
        print(
            f"{tree}: {total:.1f} ms (quartiles {low:.1f} and {high:.1f}); "
            f"{inside:.1f} inside step(), {around:.1f} around it"
        )


if __name__ == "__main__":
    main()

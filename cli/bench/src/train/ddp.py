"""The PyTorch baseline of `convoy bench train --script`.

Trains a script that was written for Convoy (with `model`, `dataset`, `loss` and `optimizer`
functions) using DistributedDataParallel and a DataLoader. A *turn* is one series of timed steps.
"""

import contextlib
import functools
import importlib
import inspect
import itertools
import json
import os
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import TYPE_CHECKING, Any

import torch
from torch.utils.data import DataLoader, DistributedSampler

if TYPE_CHECKING:
    # At run time, the benchmark prepends protocol.py to this file.
    from protocol import Member  # noqa: TC004


class Objective(torch.nn.Module):
    """DDP must see the whole forward pass, but the script's loss expects the unwrapped model."""

    def __init__(self, model: torch.nn.Module, loss: Any) -> None:
        super().__init__()
        self.model, self.loss = model, loss

    def forward(self, batch: Any, progress: SimpleNamespace) -> torch.Tensor:
        return self.loss(self.model, batch, progress)


class Training:
    """One model and optimizer, which all turns share."""

    def __init__(self, script: ModuleType, member: Member, global_batch: int, epochs: int) -> None:
        self.script, self.member, self.global_batch = script, member, global_batch
        self.provided = {
            "epochs": epochs,
            "global_batch": global_batch,
            "device": torch.device("cpu"),
        }
        self.dataset = self.bind(script.dataset)()
        if len(self.dataset) < global_batch:
            sys.exit(
                f"the data set has {len(self.dataset)} samples, fewer than a batch of "
                f"{global_batch}: lower --batch"
            )
        steps_per_epoch = self.provided["steps_per_epoch"] = len(self.dataset) // global_batch
        self.progress = SimpleNamespace(
            step=0, steps=epochs * steps_per_epoch, steps_per_epoch=steps_per_epoch, epochs=epochs
        )
        self.model = self.bind(script.model)()
        self.objective = Objective(self.model, self.bind(script.loss))
        if member.world > 1:
            self.objective = torch.nn.parallel.DistributedDataParallel(
                self.objective, gradient_as_bucket_view=True
            )
        optimizer = self.bind(script.optimizer)(self.model, self.progress.steps)
        self.optimizer = optimizer[0] if isinstance(optimizer, tuple) else optimizer
        self.after_step = self.bind(getattr(script, "after_step", lambda model, progress: None))
        self.loaders: dict[tuple[int, int], Iterator[Any]] = {}

    def bind(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Fills in the arguments that Convoy provides by name."""
        names = inspect.signature(function).parameters.keys() & self.provided.keys()
        return functools.partial(function, **{name: self.provided[name] for name in names})

    def load(self, micro_batches: int, loader_workers: int) -> Iterator[Any]:
        sampler = DistributedSampler(self.dataset, self.member.world, self.member.rank)
        loader = DataLoader(
            self.dataset,
            batch_size=self.global_batch // self.member.world // micro_batches,
            sampler=sampler,
            collate_fn=self.bind(getattr(self.script, "collate", torch.utils.data.default_collate)),
            num_workers=loader_workers,
            persistent_workers=loader_workers > 0,
            drop_last=True,
        )
        for epoch in itertools.count():
            sampler.set_epoch(epoch)
            yield from loader

    def step(self, batches: Iterator[Any], micro_batches: int) -> None:
        progress = self.progress
        progress.epoch = progress.step // progress.steps_per_epoch
        progress.ends_epoch = (progress.step + 1) % progress.steps_per_epoch == 0
        self.optimizer.zero_grad(set_to_none=True)
        for index in range(micro_batches):
            # DDP skips the all-reduce for every micro-batch but the last.
            accumulates = self.member.world > 1 and index + 1 < micro_batches
            with self.objective.no_sync() if accumulates else contextlib.nullcontext():
                (self.objective(next(batches), progress) / micro_batches).backward()
        self.optimizer.step()
        self.after_step(self.model, progress)
        progress.step += 1

    def turn(self, turn: dict[str, int]) -> list[float]:
        """The seconds of each timed step. As in Convoy, a step ends when all members finish it."""
        variant = turn["micro_batches"], turn["loader_workers"]
        # Each variant keeps its iterator across turns. `load` is a generator, so an unused one
        # costs nothing.
        batches = self.loaders.setdefault(variant, self.load(*variant))
        ends = torch.zeros(turn["warm_up"] + turn["steps"], dtype=torch.float64)
        for index in range(len(ends)):
            self.step(batches, turn["micro_batches"])
            ends[index] = time.monotonic()
        if self.member.world > 1:
            torch.distributed.all_reduce(ends, torch.distributed.ReduceOp.MAX)
            # A step's time is the gap since the previous step ended. The slice drops the warm-up.
        return ends.diff()[-turn["steps"] :].tolist()


def serve(member: Member) -> None:
    config = json.loads(member.config)
    path = Path(config["script"])
    os.chdir(path.parent)
    sys.path.insert(0, str(path.parent))
    sys.dont_write_bytecode = True
    script = importlib.import_module(path.stem)
    if not member.join():
        return
    torch.manual_seed(1)
    training = Training(script, member, config["batch"], config["epochs"])
    member.tell({"ready": {"version": torch.__version__}})
    for turn in member.turns():
        member.tell({"seconds": training.turn(turn)})


serve(Member())

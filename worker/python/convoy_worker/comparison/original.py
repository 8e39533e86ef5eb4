"""Runs inside each Python process of the original program, and records its training.

The first rounds are computed and recorded. Then the loop runs on without computing. This *dry run*
shows its learning rates and its length: at first step by step, and later only the start of each
epoch.
"""

import itertools
import json
import os
import pickle
import sys
import time
from collections import deque
from collections.abc import Callable, Iterator, Sized
from pathlib import Path
from typing import Any, NoReturn

import torch
from torch import distributed
from torch.optim import Optimizer
from torch.optim.lr_scheduler import ReduceLROnPlateau
from torch.utils.data import DataLoader, IterableDataset

from convoy_worker.comparison import samples
from convoy_worker.comparison.entries import find_models, list_entries, running_statistics
from convoy_worker.comparison.files import discard_writes
from convoy_worker.comparison.instruments import Instruments, instances, on_host
from convoy_worker.comparison.recording import (
    RATES_FILE,
    STOPPED_FILE,
    Batch,
    LoaderSummary,
    NamedTensor,
    Recording,
    Round,
)
from convoy_worker.comparison.updates import describe_update
from convoy_worker.patches import RANK
from convoy_worker.patches import comparison as patches
from convoy_worker.tensors.kernel_settings import set_tf32

# The third update is the first in which momentum mixes two earlier gradients.
ROUNDS = 3
# The updates that are followed one by one, within half of the dry run's time.
UNSAMPLED_UPDATES = 1_000
# These end a loop that has no end, or does slow work of its own.
MAX_UPDATES = 10_000
MAX_DRY_RUN_SECONDS = 20
# A loader's wrapper may hold a few batches before the loop gets the first.
MAX_PREFETCHED = 3
# After this many backward passes without a known loader and an optimizer, the program is ended.
MAX_UNRECORDED_PASSES = 10
# Enough to show that a sampler repeats samples, even among millions.
RECORDED_INDEXES = 20_000


def record(folder: Path) -> None:
    """Call this before the program starts."""
    discard_writes(folder / "original-files")
    Recorder(folder).install()


class Recorder(Instruments):
    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        # Set when the first batch reaches a model.
        self.recording: Recording | None = None
        self.dataset_identity: object = None
        self.entries: list[NamedTensor] = []
        self.process_rank = 0
        self.round = Round()
        # The loader that has yielded last, and its batches that have reached no model yet.
        self.loader: DataLoader[Any] | None = None
        self.fetched: deque[Batch] = deque(maxlen=MAX_PREFETCHED)
        self.has_new_batch = False
        # In the dry run, each loader repeats one batch. They are stored by their dataset's id.
        self.repeated: dict[int, Any] = {}
        self.epoch = -1
        self.is_new_epoch = True
        self.updates = 0
        self.unrecorded_passes = 0
        self.is_sampling = False
        self.deadline = float("inf")

    def rank(self) -> int:
        return 0

    def install(self) -> None:
        super().install()
        self.watch_backward()
        patches.LOADER.wrap(lambda _name, iterate: self.wrap_loader(iterate))
        patches.SAVE.wrap(lambda _name, save: self.wrap_save(save))
        RANK.wrap(lambda _name, get_rank: self.wrap_rank(get_rank))

    def wrap_rank(self, get_rank: Callable[..., int]) -> Callable[..., int]:
        """The dry run shortens validations. torchvision's scripts warn of that on rank 0, and ask
        for the rank even if they have no process group.
        """

        def rank_or_zero(*arguments: Any, **options: Any) -> int:
            is_alone = self.is_dry_run and not distributed.is_initialized()
            return 0 if is_alone else get_rank(*arguments, **options)

        return rank_or_zero

    def wrap_save(self, save: Callable[..., None]) -> Callable[..., None]:
        def save_while_needed(obj: object, *arguments: Any, **options: Any) -> None:
            save({} if self.is_dry_run else obj, *arguments, **options)

        return save_while_needed

    def wrap_loader(self, iterate: Callable[..., Any]) -> Callable[..., Any]:
        def iterate_here(loader: DataLoader[Any]) -> Any:
            if isinstance(loader.dataset, IterableDataset) or loader.batch_sampler is None:
                return iterate(loader)
            return self.batches(loader)

        return iterate_here

    def batches(self, loader: DataLoader[Any]) -> Iterator[Any]:
        is_training = not self.recording or identify(loader.dataset) == self.dataset_identity
        if is_training:
            self.is_new_epoch = True
            self.fetched.clear()
        assert loader.batch_sampler is not None
        for position, indexes in enumerate(loader.batch_sampler):
            if not self.is_dry_run:
                yield self.load(loader, list(indexes), is_training)
                continue
            if position >= self.batches_in_dry_run(is_training):
                return
            if id(loader.dataset) not in self.repeated:
                self.repeated[id(loader.dataset)] = self.load(loader, list(indexes), False)
            yield self.repeated[id(loader.dataset)]

    def batches_in_dry_run(self, is_training: bool) -> float:
        assert self.recording
        if not is_training:
            return 1
        if not self.is_sampling:
            return float("inf")
        # One round, and one more step, as the port also takes the epoch's last.
        return len(self.recording.rounds[0].batches) + 1

    def load(self, loader: DataLoader[Any], indexes: list[Any], is_training: bool) -> Any:
        loaded = [samples.load_sample(loader.dataset, index) for index in indexes]
        if is_training:
            self.loader = loader
            self.fetched.append(Batch(indexes, pickle.dumps(loaded)))
            self.has_new_batch = True
        self.seed_batch(indexes)
        batch = loader.collate_fn(loaded)
        if is_training:
            # Behind a prefetcher, the loop now gets an earlier batch.
            self.begin_step(self.fetched[0].indexes)
        return batch

    def before_model(self) -> None:
        if self.is_dry_run or not (self.has_new_batch and torch.is_grad_enabled()):
            return
        self.has_new_batch = False
        if not self.recording:
            if not instances(Optimizer):
                self.fetched.clear()
                return
            with self.seeder.keeping_generators():
                self.start()
        elif self.round.updates:
            self.finish_round()
        self.round.batches.append(self.fetched.popleft())

    def before_backward(self) -> None:
        if not self.recording:
            self.unrecorded_passes += 1
        if self.unrecorded_passes > MAX_UNRECORDED_PASSES:
            self.stop()

    def start(self) -> None:
        assert self.loader
        set_tf32(False)
        is_distributed = distributed.is_available() and distributed.is_initialized()
        self.process_rank = distributed.get_rank() if is_distributed else 0
        self.dataset_identity = identify(self.loader.dataset)
        self.entries = list_entries(find_models(), self.watch_optimizers())
        self.recording = Recording(
            world_size=distributed.get_world_size() if is_distributed else 1,
            loader=describe_loader(self.loader),
            data=samples.examine(self.loader.dataset),
            entries=[entry._replace(value=on_host(entry.value)) for entry in self.entries],
            follows_metric=bool(instances(ReduceLROnPlateau)),
        )
        self.losses.clear()
        self.first_call = None

    def finish_round(self) -> None:
        assert self.recording
        finished, self.round = self.round, Round()
        finished.loss = self.losses.pop(0, 0.0)
        finished.first_call, self.first_call = self.first_call, None
        if self.process_rank == 0:
            finished.values_after = [on_host(entry.value) for entry in self.entries]
        else:
            finished.updates.clear()
        self.recording.rounds.append(finished)
        # The port's steps would differ at the end of an epoch, so the rounds stay within the first.
        is_short = len(self.fetched[0].indexes) < len(finished.batches[0].indexes)
        if len(self.recording.rounds) == ROUNDS or self.is_new_epoch or is_short:
            self.recording.precisions, self.recording.clips = self.precisions, self.clips
            self.recording.save(self.folder, self.process_rank)
            self.begin_dry_run()
            self.deadline = time.monotonic() + MAX_DRY_RUN_SECONDS

    def before_update(self, optimizer: Optimizer) -> None:
        if self.is_new_epoch:
            self.epoch += 1
            self.is_new_epoch = False
        if not self.is_dry_run:
            indexes = {id(entry.value): index for index, entry in enumerate(self.entries)}
            self.round.updates.append(describe_update(optimizer, indexes))
            tensors = {index: entry.value for index, entry in enumerate(self.entries)}
            self.round.statistics = running_statistics(self.entries, tensors)
        is_late = time.monotonic() > self.deadline - MAX_DRY_RUN_SECONDS / 2
        # The processes of a group must take the same steps, so their clocks can't decide.
        is_alone = self.recording and self.recording.world_size == 1
        self.is_sampling = self.updates >= UNSAMPLED_UPDATES or bool(is_late and is_alone)
        if self.process_rank == 0:
            rate = self.describe_rate(optimizer, self.epoch, self.is_sampling)
            with (self.folder / RATES_FILE).open("a") as file:
                print(json.dumps(rate), file=file)
        self.updates += 1
        if self.updates == MAX_UPDATES or time.monotonic() > self.deadline:
            self.stop()

    def stop(self) -> NoReturn:
        (self.folder / STOPPED_FILE).touch()
        sys.stdout.flush()
        os._exit(0)


def identify(dataset: Any) -> tuple[type, int]:
    """A program may create its training set anew for each epoch."""
    return type(dataset), len(dataset)


def describe_loader(loader: DataLoader[Any]) -> LoaderSummary:
    assert loader.batch_sampler is not None
    sampler = getattr(loader.batch_sampler, "sampler", loader.batch_sampler)
    order = itertools.chain.from_iterable(loader.batch_sampler)
    return LoaderSummary(
        sampler=type(sampler).__name__,
        indexes=list(itertools.islice(order, RECORDED_INDEXES)),
        batches=len(loader) if isinstance(sampler, Sized) else None,
    )

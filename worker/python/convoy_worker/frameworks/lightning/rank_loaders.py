"""The loaders that a rank's Trainer sees. Convoy loads the training batches itself, while the
Trainer's validation loop reads the script's own loaders.
"""

import copy
import itertools
import multiprocessing
from collections.abc import Iterator
from typing import Any, NoReturn

from torch.utils import data

from convoy_worker.process.errors import Code, ScriptError


class TrainingLoader:
    """What hooks get as `trainer.train_dataloader`: the script's loader, with the job's length."""

    def __init__(self, loader: Any, length: int) -> None:
        self.loader = private_loader(loader)
        self.length = length

    def __len__(self) -> int:
        return self.length

    def __iter__(self) -> Iterator[Any]:
        """This is a generator, so the iterator that the Trainer creates starts no processes."""
        yield from self.loader

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self.loader, name)


class OneBatch:
    """The *fetcher* from which the Trainer's loop takes its next batch."""

    def __init__(self, batch: Any, ends_epoch: bool) -> None:
        self.batch = batch
        self.done = ends_epoch

    def __next__(self) -> tuple[Any, int, int]:
        """The loop ignores the indexes of the batch and of its loader."""
        return self.batch, 0, 0


class FirstDraws:
    """Shortens a sampler, as `limit_train_batches` does."""

    def __init__(self, sampler: Any, length: int) -> None:
        self.sampler = sampler
        self.length = length

    def __len__(self) -> int:
        return self.length

    def __iter__(self) -> Iterator[Any]:
        return itertools.islice(self.sampler, self.length)


class LoopInLoader:
    """Replaces the Trainer's loop in a loader process, where its counters would never advance."""

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("__"):
            raise AttributeError(name)
        raise ScriptError(
            "the Trainer's epoch or step is unknown while data is being loaded",
            hint="to get the epoch, add a set_epoch(epoch) method to the dataset",
            code=Code.UNSUPPORTED_FEATURE,
        )


def private_loader(loader: Any) -> Any:
    """A copy that keeps nothing from one pass to the next, since another worker would lack it."""
    if not isinstance(loader, data.DataLoader):
        return loader
    loader = copy.copy(loader)
    # DataLoader forbids assigning to some of its attributes.
    vars(loader).update(persistent_workers=False, generator=None, _iterator=None)
    if loader.num_workers:
        # A spawned process would run the script again.
        loader.multiprocessing_context = multiprocessing.get_context("fork")
    return loader

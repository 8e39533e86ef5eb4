"""Recomputes one data shard (a fixed part of a step's batch) for diagnosis, without changing the
training state. It can compute the whole shard while observing each operation, or only some rows,
for example to find the samples that cause a NaN.
"""

import contextlib
from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import Any, NamedTuple

import torch
from torch import Tensor
from torch.utils._pytree import tree_map

from convoy_worker.data.datasets import BatchSource
from convoy_worker.data.loading import Batch
from convoy_worker.data.samples import Image, find_images, named_tensors
from convoy_worker.diagnostics.observer import LayerOutput, Observer, Operation, size_of
from convoy_worker.process.errors import ConvoyError
from convoy_worker.tensors.compilation import has_compiled
from convoy_worker.training.runner import Runner


@dataclass
class ObservedPass:
    operations: list[Operation]
    layer_outputs: list[LayerOutput]
    # Each sample's loss, label and predicted class, as far as they are known.
    results: tuple[list[float], list[int], list[int]]
    is_finite: bool
    # The index of the operation that produced a non-finite loss, if any.
    bad_loss: int | None
    # The name of a buffer that the pass made non-finite, if any.
    bad_buffer: str | None


class ShardInStep(NamedTuple):
    step: int
    shard: int
    samples: int
    # The number of samples in all shards of the step.
    step_samples: int


class Inspection(ABC):
    """`src/inspection.rs` calls these methods. `source` returns the shard's batch, and a *row* is
    the position of a sample in it. `source` is a `Batch` if it comes from the script's dataset, and
    otherwise a function that returns tensors from Convoy's readers.
    """

    def __init__(self, runner: Runner, model: Any, source: BatchSource, samples: int) -> None:
        """`model` need only have the methods `named_modules` and `named_parameters`."""
        self.runner = runner
        self.model = model
        self.source = source
        self.samples = samples

    def observe(self) -> ObservedPass:
        return self.compute(
            self.runner.fetch(self.source),
            self.samples,
            Observer(self.model, self.runner.script.path),
        )

    @abstractmethod
    def compute(self, batch: Any, samples: int, observer: Observer | None) -> ObservedPass:
        """Computes the batch with its gradients."""

    @abstractmethod
    def run_forward(self, batch: Any, samples: int) -> None:
        """Computes at least the forward pass of the batch."""

    def fails(self, start: int, end: int) -> bool:
        """Whether these rows give non-finite results when computed as a batch of their own."""
        # `compute` runs compiled code eagerly through `set_stance`, which older versions of torch
        # lack. There, a new batch size would trigger a recompilation that could affect training, so
        # report no failure.
        if has_compiled() and not hasattr(torch.compiler, "set_stance"):
            return False
        # Repeat a single row, because BatchNorm needs two samples.
        rows = list(range(start, end)) * (2 if end - start == 1 else 1)
        try:
            batch = self.runner.fetch(self.select(rows))
            return not self.compute(batch, len(rows), None).is_finite
        except (ConvoyError, RuntimeError, ValueError, IndexError, AssertionError):
            # The script may need batches of its usual size.
            return False

    def select(self, rows: list[int]) -> BatchSource:
        """A batch of the samples at these positions in the shard. A row may be repeated."""
        if isinstance(self.source, Batch):
            return self.runner.loader.submit(self.source.request._replace(rows=rows))
        return lambda: tree_map(lambda tensor: tensor[rows], self.source())

    def images(self) -> list[Image]:
        # Guess at targets only for the script's own datasets. With Convoy's readers, the task
        # declares them.
        return find_images(self.source(), self.samples, with_targets=isinstance(self.source, Batch))

    def largest_inputs(self, rows: list[int]) -> list[tuple[str, float]]:
        """The largest absolute value of each float tensor in a batch of these rows, by name."""
        if not rows:
            return []
        # As in `fails`, a single row is repeated.
        batch_rows = rows * 2 if len(rows) == 1 else rows
        with contextlib.suppress(ConvoyError):
            source = self.select(batch_rows)
            return largest_values(list(named_tensors(source(), "batch")))
        return []

    def largest_weights(self) -> list[tuple[str, float]]:
        return largest_values(list(self.model.named_parameters()))


def largest_values(tensors: list[tuple[str, Tensor]]) -> list[tuple[str, float]]:
    values = []
    for name, tensor in tensors:
        size = size_of(tensor)
        if size is not None:
            _, largest = size
            values.append((name, largest))
    return values

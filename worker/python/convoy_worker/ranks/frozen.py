"""Keeps the snapshot's copy of large *frozen* weights in host memory, and finds out whether a step
has changed them. Here a weight is frozen if no optimizer trains it when the job starts.

A step may still change such a weight: it may belong to an averaged teacher, or be unfrozen later.
Writes through `.data`, NumPy or a custom kernel leave no trace in PyTorch, so each step reads the
weights once for their checksums. After its first change, a weight is copied like a trained one.
"""

from collections.abc import Collection
from typing import Any, NamedTuple

import torch
from torch import Tensor

from convoy_worker.tensors.gpu import Downloads
from convoy_worker.tensors.packing import WORD_BYTES, Tensors, storage_address

# A smaller weight is cheaper to copy with the others than to check by itself.
MIN_FROZEN_BYTES = 1 << 17
# A weight's words are arranged in rows of this length, and its checksum holds the sum of each
# column. The length is a prime, so that swapping or rolling a weight's rows changes the sums. They
# stay the same only if a write moves values by a multiple of this length, or cancels in a column.
COLUMNS = 1021


class FrozenCopies:
    """The host copies of the frozen weights that no step has changed yet, by name."""

    def __init__(self, weights: Tensors, device: torch.device) -> None:
        """Allocates copies for those of `weights` that can be checked. `load` fills them."""
        self.device = device
        self.tensors = {
            name: torch.empty_strided(
                weight.shape, weight.stride(), dtype=weight.dtype, device="cpu"
            )
            for name, weight in weights.items()
            if can_check(weight, device)
        }
        # Incremented whenever `tensors` changes, which invalidates all `Checksums`.
        self.version = 0

    @torch.no_grad()
    def load(self, weights: Tensors) -> None:
        for name, copy in self.tensors.items():
            copy.copy_(weights[name])
        self.version += 1

    def keep_only(self, names: Collection[str]) -> None:
        if len(names) < len(self.tensors):
            self.tensors = {name: copy for name, copy in self.tensors.items() if name in names}
            self.version += 1


class Comparison(NamedTuple):
    """A comparison with the checksums. It is complete once its `Downloads` have been waited for."""

    # Each weight's index in `is_equal`. A weight that is known to have changed is left out.
    indexes: dict[str, int]
    is_equal: Tensor

    def unchanged_names(self) -> set[str]:
        is_equal = self.is_equal.tolist()
        return {name for name, index in self.indexes.items() if is_equal[index]}


NOTHING_UNCHANGED = Comparison({}, torch.empty(0, device="cpu"))


class CheckedWeight:
    """The views through which one weight is summed into `checksum`."""

    def __init__(self, weight: Tensor, checksum: Tensor) -> None:
        self.signature = signature_of(weight)
        words = weight.detach().as_strided((weight.numel(),), (1,)).view(torch.int64)
        rest_count = len(words) % COLUMNS
        rows, self.rest = words.split([len(words) - rest_count, rest_count])
        self.rows = rows.view(-1, COLUMNS)
        self.sums = checksum[:COLUMNS]
        # The words after the last whole row go into the checksum as they are.
        self.rest_copy = checksum[COLUMNS : COLUMNS + rest_count]


class Checksums:
    """Those of one rank's frozen weights, taken at a time when the weights equal `copies`."""

    def __init__(self, copies: FrozenCopies, weights: Tensors) -> None:
        self.version = copies.version
        self.weights = {
            name: weights[name]
            for name in copies.tensors
            if can_check(weights[name], copies.device)
        }
        self.latest = torch.zeros(
            len(self.weights), 2 * COLUMNS, dtype=torch.int64, device=copies.device
        )
        self.checked = [
            CheckedWeight(weight, self.latest[index])
            for index, weight in enumerate(self.weights.values())
        ]
        add_up(self.checked)
        self.expected = self.latest.clone()

    def compare(self, weights: Tensors, downloads: Downloads) -> Comparison:
        """`weights` are the rank's present ones."""
        indexes = {
            name: index
            for index, (name, weight) in enumerate(self.weights.items())
            if weights.get(name) is weight and signature_of(weight) == self.checked[index].signature
        }
        if not indexes:
            return NOTHING_UNCHANGED
        add_up([self.checked[index] for index in indexes.values()])
        return Comparison(indexes, downloads.add((self.latest == self.expected).all(1)))

    def agrees_with(self, other: "Checksums", names: Collection[str]) -> bool:
        """Whether both were taken of the same values of the named weights."""
        if not names:
            return True
        if list(self.weights) != list(other.weights):
            return False
        is_equal = (self.expected == other.expected).all(1).tolist()
        return all(is_equal[index] for index, name in enumerate(self.weights) if name in names)


def add_up(weights: list[CheckedWeight]) -> None:
    # Integer sums wrap around, so they are exact in any order.
    for weight in weights:
        torch.sum(weight.rows, 0, out=weight.sums)
    if weights:
        targets = [weight.rest_copy for weight in weights]
        torch._foreach_copy_(targets, [weight.rest for weight in weights])


def signature_of(weight: Tensor) -> tuple[Any, ...]:
    """Changes with any write that PyTorch sees, and with an assignment to `weight.data`."""
    return weight._version, weight.data_ptr(), weight.stride(), weight.shape, weight.dtype


def can_check(weight: Tensor, device: torch.device) -> bool:
    """Whether the weight is large, and fills whole words of the device's memory without gaps."""
    if weight.device != device or not storage_address(weight):
        return False
    if weight.nbytes < MIN_FROZEN_BYTES:
        return False
    offset_bytes = weight.storage_offset() * weight.itemsize
    if any(count % WORD_BYTES for count in (weight.nbytes, weight.data_ptr(), offset_bytes)):
        return False
    slowest_first = sorted(range(weight.ndim), key=weight.stride, reverse=True)
    return weight.detach().permute(slowest_first).is_contiguous()

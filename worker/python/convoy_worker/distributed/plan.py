"""The *plan* of a step with ranks: the collective calls of the group's previous step. All workers
know it, so they need not agree on the sizes of its all-reduces again; see `sequencer`.
"""

from dataclasses import dataclass, field
from typing import Literal, NamedTuple

import torch
from torch import Tensor

Operation = Literal["sum", "max"]


class Reduction(NamedTuple):
    """The properties of an all-reduce that must be equal on all workers."""

    length: int
    dtype: torch.dtype
    device: torch.device
    operation: Operation

    def zeros(self) -> Tensor:
        return torch.zeros(self.length, dtype=self.dtype, device=self.device)


class PlannedCall(NamedTuple):
    signature: str
    # The all-reduce that carries the header.
    first: Reduction
    # An all-reduce that follows without a check of the header.
    second: Reduction | None = None
    # See `Call.sets_gradients`.
    sets_gradients: bool = False


@dataclass
class Plan:
    # Identifies the group. A new group starts without calls, since a new worker knows none.
    group_number: int | None = None
    calls: list[PlannedCall] = field(default_factory=list)

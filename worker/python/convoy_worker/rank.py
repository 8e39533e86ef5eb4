"""A data shard as a rank of `torch.distributed`, and the calls that all ranks make together.

**Invariant:** a worker runs one rank at a time, which is `Rank.current`.
"""

import contextlib
import os
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

import torch
from torch import Tensor

from .bucket_sums import BucketSums
from .errors import ScriptError
from .importing import calling_line
from .peers import Peers
from .rank_globals import RankGlobals

if TYPE_CHECKING:
    from .gradient_average import GradientAverage
    from .lockstep import Lockstep


@dataclass
class World:
    """What all ranks of a worker share."""

    size: int
    device: torch.device
    is_bitwise: bool
    script: Path
    # One for each `GradientAverage` of a rank, in the order of their creation.
    sums: list[BucketSums] = field(default_factory=list)
    globals: RankGlobals = field(default_factory=RankGlobals)


class RankObserver:
    """Lets a check watch a rank's step. This one does nothing."""

    def around_wait(self) -> contextlib.AbstractContextManager[Any]:
        """Other ranks may run within it."""
        return contextlib.nullcontext()

    def around_backward(self, losses: list[Tensor]) -> contextlib.AbstractContextManager[Any]:
        return contextlib.nullcontext()


class Rank:
    world: ClassVar[World]
    current: ClassVar["Rank"]

    def __init__(self, index: int, broadcasts: list[Tensor], is_replica: bool = False) -> None:
        """`broadcasts` has what rank 0 has sent outside steps, and grows when it sends more. A rank
        that is no replica only imports the script or lists its samples.
        """
        self.index = index
        self.broadcasts = broadcasts
        self.received_broadcasts = 0
        self.is_replica = is_replica
        # A spare computes like rank 0 and gets all answers, but contributes nothing.
        self.is_shadow = False
        self.averages: list[GradientAverage] = []
        # Its copies of the globals that its state lists.
        self.globals = Rank.world.globals.new_copies() if is_replica else {}
        # The remaining attributes are for one step.
        self.lockstep: Lockstep | None = None
        self.backward_depth = 0
        # The optimizers that have made an update.
        self.updated: list[Any] = []
        # The learning rate of the first optimizer that has made an update.
        self.learning_rate: float | None = None
        self.observer = RankObserver()
        # If set, receives a digest of each contribution.
        self.trace: list[str] | None = None

    def note_learning_rate(self, optimizer: Any) -> None:
        if self.learning_rate is None:
            self.learning_rate = float(optimizer.param_groups[0].get("lr") or 0)

    def activate(self) -> None:
        Rank.current = self
        Rank.world.globals.bind(self.globals)
        os.environ["RANK"] = str(self.index)
        if accelerate := sys.modules.get("accelerate.state"):
            # It reads the rank once for the whole process.
            for shared in filter(None, [accelerate.PartialState._shared_state, accelerate.AcceleratorState._shared_state]):
                shared["process_index"] = self.index

    @contextlib.contextmanager
    def activated(self) -> Iterator["Rank"]:
        previous = Rank.current
        self.activate()
        try:
            yield self
        finally:
            previous.activate()


class Call:
    """One rank's part in a collective. This one only waits for the others.

    `measure` and `perform` are called on the first of a worker's `calls`, once all its ranks have
    made theirs.
    """

    # If False, the rank continues immediately and gets no result.
    is_blocking = True
    # False for calls that Convoy makes itself.
    is_from_script = True

    def __init__(self, signature: str) -> None:
        """`signature` must be equal on all ranks. Errors show it."""
        self.signature = signature
        self.rank = Rank.current
        self.line = calling_line(Rank.world.script)

    def send(self) -> Any:
        """Returns the answer. It is shared with the worker's other ranks, so don't change it."""
        lockstep = self.rank.lockstep
        return lockstep.send(self) if lockstep else self.answer_outside_step()

    def answer_outside_step(self) -> Any:
        """Fails by default: outside a step, ranks are built independently and can't communicate."""
        raise ScriptError(
            f"{self.line}: {self.signature} is called outside a step. Only barrier() and broadcasts from rank 0 are allowed there. "
            "Move the call into the step, or compute the value on each rank (all ranks start from the same seed). "
            "A global variable changed during training can also trigger this call in setup(). In that case, add the variable to the state"
        )

    def digest(self) -> str:
        """Hashes this rank's contribution."""
        return ""

    def measure(self, calls: list[Any]) -> list[float]:
        """Magnitudes, of which `perform` gets the maximum over all workers."""
        return []

    def perform(self, calls: list[Any], magnitudes: list[float], peers: Peers) -> Any:
        """Returns the answer."""
        return None


def contributing(calls: list[Any]) -> list[Any]:
    return [call for call in calls if not call.rank.is_shadow]

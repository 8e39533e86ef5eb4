"""The ranks of a script with `python.ranks`.

Each data shard (a fixed part of the batch) acts as one `torch.distributed` rank, and a worker may
run several of them.

**Invariant:** a worker runs one rank at a time, which is `Rank.current`.
"""

import contextlib
import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, ClassVar, Protocol

import torch
from torch import Tensor

from convoy_worker.distributed.buckets import Bucket
from convoy_worker.distributed.clearing_check import ClearingCheck
from convoy_worker.distributed.rank_globals import RankGlobals
from convoy_worker.process.warning_log import Warn
from convoy_worker.script.refusals import Refuse, refuse_nothing

if TYPE_CHECKING:
    from convoy_worker.distributed.gradient_average import GradientAverage
    from convoy_worker.distributed.lockstep import Lockstep


@dataclass
class World:
    """What all ranks of a worker share."""

    size: int
    device: torch.device
    is_bitwise: bool
    script: Path
    warn: Warn
    refuse: Refuse = refuse_nothing
    # The buckets of each `GradientAverage` that a rank creates, in order of creation.
    buckets: list[list[Bucket]] = field(default_factory=list)
    globals: RankGlobals = field(default_factory=RankGlobals)
    # These switch the global variables of libraries. Each is called with the rank that is about to
    # become current.
    switch_hooks: list[Callable[["Rank"], None]] = field(default_factory=list)
    # Set when a Trainer's script reads its rank in code that runs once for all ranks.
    was_rank_read: bool = False


class LibraryPart(Protocol):
    """Saves and restores an object of a library that has no `state_dict`."""

    def objects(self) -> list[Any]:
        """The objects in which the checks need not search for unsaved changes."""

    def read(self) -> dict[str, Any]:
        """Plain values without tensors, always under the same keys."""

    def write(self, values: dict[str, Any]) -> None: ...


class RankObserver:
    """Hooks through which a check can watch a rank's step. This base class does nothing."""

    def around_wait(self) -> contextlib.AbstractContextManager[Any]:
        """Surrounds the rank's wait in a collective, during which other ranks may run."""
        return contextlib.nullcontext()

    def around_backward(self, losses: list[Tensor]) -> contextlib.AbstractContextManager[Any]:
        return contextlib.nullcontext()


class Rank:
    # `process_group.join_world` first sets both, before the script is imported.
    world: ClassVar[World]
    current: ClassVar["Rank"]

    def __init__(self, index: int, broadcasts: list[Tensor], is_trained: bool = False) -> None:
        """`broadcasts` records what rank 0 has broadcast outside steps. Pass the same list object
        to the ranks that must receive those values. `is_trained` is False for a temporary rank
        without a model, which only imports the script or runs its sampler.
        """
        self.index = index
        self.broadcasts = broadcasts
        # How many of `broadcasts` this rank has received; see `Broadcast.answer_outside_step`.
        self.received_broadcasts = 0
        self.is_trained = is_trained
        # True during a step on a spare (a worker without data shards). Its rank repeats the work of
        # rank 0 and receives the results of all collectives, but contributes nothing to them.
        self.is_shadow = False
        # One for each DDP module of this rank. A `GradientAverage` adds itself when it is created.
        self.averages: list[GradientAverage] = []
        # This rank's copies of the globals that are part of its state.
        self.globals = Rank.world.globals.new_copies() if is_trained else {}
        # For a Trainer script, this rank's values of the variables that its hooks use, by name.
        self.variables: SimpleNamespace | None = None
        # One for each Accelerator or Fabric that this rank's `setup()` has created.
        self.library_parts: list[LibraryPart] = []
        # The name of the collective of objects that is running, such as "gather_object".
        self.object_collective: str | None = None
        self.clearing_check = ClearingCheck()
        # The remaining attributes are for one step.
        # `Lockstep.run` sets this while the worker's ranks run together.
        self.lockstep: Lockstep | None = None
        # The number of backward passes in progress, which may be nested.
        self.backward_depth = 0
        # The optimizers that have made an update, whose gradients `pending_gradients` has marked.
        self.updated: list[Any] = []
        # The learning rate of the first optimizer that has made an update.
        self.learning_rate: float | None = None
        # Whether the step has the last batch of a pass over the training data.
        self.ends_pass = False
        self.observer = RankObserver()
        # If set, this list receives a digest of what the rank contributes to each collective.
        self.trace: list[str] | None = None

    @property
    def is_in_step(self) -> bool:
        """Whether the rank runs together with the others, as in a step or an evaluation."""
        return self.lockstep is not None

    @property
    def is_in_setup(self) -> bool:
        """Of the script's functions, only `setup()` runs on a training rank outside a step."""
        return self.is_trained and not self.is_in_step

    def refuse_missed_broadcasts(self) -> None:
        """Call this after `setup()`. Broadcasts are paired by their order, so a rank that leaves
        one out receives the wrong values in all later ones.
        """
        if self.received_broadcasts < len(self.broadcasts):
            Rank.world.refuse(
                "missed_broadcasts",
                "the ranks disagree: some make fewer broadcasts in setup() than rank 0, and may "
                "receive the wrong values",
                "make the same calls on all ranks",
            )

    def begin_step(self, step: int, ends_pass: bool) -> None:
        self.updated = []
        self.ends_pass = ends_pass
        self.clearing_check.begin_step(step)

    def note_learning_rate(self, optimizer: Any) -> None:
        if self.learning_rate is None:
            self.learning_rate = float(optimizer.param_groups[0].get("lr") or 0)

    def activate(self) -> None:
        """Makes this the rank that `torch.distributed`, the script's globals and libraries see."""
        for hook in Rank.world.switch_hooks:
            hook(self)
        Rank.current = self
        Rank.world.globals.bind(self.globals)
        os.environ["RANK"] = str(self.index)

    @contextlib.contextmanager
    def activated(self) -> Iterator["Rank"]:
        previous = Rank.current
        self.activate()
        try:
            yield self
        finally:
            previous.activate()

"""Implements `Inspection` for a script with `python.ranks`: recomputes the step of one rank,
without the other ranks, and records its operations, for example to find the source of a NaN.

Running a step changes the rank, but is never committed. Each pass therefore calls `ranks.get`
again, which restores the rank to its state before the step.
"""

import contextlib
from collections.abc import Iterator
from typing import Any

from torch import Tensor
from torch.optim.optimizer import (
    register_optimizer_step_post_hook,
    register_optimizer_step_pre_hook,
)

from convoy_worker.data.datasets import BatchSource
from convoy_worker.diagnostics.inspection import Inspection, ObservedPass, ShardInStep
from convoy_worker.diagnostics.observer import Observer, is_finite
from convoy_worker.distributed.peers import MissingRank, Peers
from convoy_worker.distributed.rank import RankObserver
from convoy_worker.ranks.local_ranks import LocalRank
from convoy_worker.ranks.readout import is_state_finite
from convoy_worker.ranks.runner import RankRunner
from convoy_worker.ranks.step import StepResult, Work
from convoy_worker.tensors.compilation import without_compilation


class RankInspection(Inspection):
    def __init__(self, runner: RankRunner, source: BatchSource, where: ShardInStep) -> None:
        super().__init__(runner, runner.ranks.get(where.shard).state, source, where.samples)
        self.rank_runner = runner
        self.where = where

    def run_forward(self, batch: Any, samples: int) -> None:
        local = self.rank_runner.ranks.get(self.where.shard)
        self.run_step(Work(local, batch, self.where.shard, samples))

    def run_step(self, work: Work) -> StepResult | None:
        """Returns None if the step can't finish without another rank."""
        with contextlib.suppress(MissingRank):
            peers = Peers([work.shard], self.runner.device)
            return self.rank_runner.compute([work], self.where.step, peers)[0]
        return None

    def compute(self, batch: Any, samples: int, observer: Observer | None) -> ObservedPass:
        local = self.rank_runner.ranks.get(self.where.shard)
        passes = PassRecorder(observer) if observer else None
        with contextlib.ExitStack() as stack:
            stack.enter_context(without_compilation())
            if passes:
                local.rank.observer = passes
                stack.callback(setattr, local.rank, "observer", RankObserver())
                stack.enter_context(passes.recording())
            result = self.run_step(Work(local, batch, self.where.shard, samples))
        if passes and result:
            passes.note_loss(result.loss)
        return ObservedPass(
            operations=observer.operations if observer else [],
            layer_outputs=observer.layer_outputs if observer else [],
            results=result.samples.to_lists() if result and result.samples else ([], [], []),
            is_finite=result is None or is_step_finite(result, local),
            bad_loss=passes.bad_loss if passes else None,
            bad_buffer=None,
        )

    def largest_weights(self) -> list[tuple[str, float]]:
        """The largest weights as they were before the step."""
        self.model = self.rank_runner.ranks.get(self.where.shard).state
        return super().largest_weights()


def is_step_finite(result: StepResult, local: LocalRank) -> bool:
    return is_finite(result.loss) and is_state_finite(local.state)


class PassRecorder(RankObserver):
    """Lets `observer` record a step's forward passes, up to the first that is not finite. Recording
    pauses during backward passes, collectives and optimizer updates.
    """

    def __init__(self, observer: Observer) -> None:
        self.observer = observer
        # The recorded operation that wrote the first non-finite loss.
        self.bad_loss: int | None = None
        # Whether a loss or a backward pass was not finite, which ends the recording.
        self.has_failed = False
        self.pauses = 0

    @contextlib.contextmanager
    def recording(self) -> Iterator[None]:
        before_update = register_optimizer_step_pre_hook(lambda *_: self.pause(1))
        after_update = register_optimizer_step_post_hook(lambda *_: self.pause(-1))
        with before_update, after_update, self.observer.observing():
            yield

    def pause(self, change: int) -> None:
        """Adds 1 to pause or -1 to resume. Pauses may be nested."""
        self.pauses += change
        self.observer.is_paused = self.has_failed or self.pauses > 0

    def note_loss(self, loss: Tensor) -> None:
        if not self.has_failed and not is_finite(loss):
            self.bad_loss = self.observer.writer_of(loss)
            self.has_failed = True

    @contextlib.contextmanager
    def around_wait(self) -> Iterator[None]:
        self.pause(1)
        yield
        self.pause(-1)

    @contextlib.contextmanager
    def around_backward(self, losses: list[Tensor]) -> Iterator[None]:
        self.pause(1)
        if not self.has_failed:
            for loss in losses:
                self.observer.watch_backward(loss)
                self.note_loss(loss)
        yield
        self.has_failed |= any(operation.has_bad_backward for operation in self.observer.operations)
        self.pause(-1)

"""The connection from one worker's ranks to the ranks on other workers, for a script with
`python.ranks`. All communication consists of in-place all-reduces.

A rank is *present* if it takes part in the all-reduces, and *absent* otherwise. In training, all
ranks are present, through `GroupPeers`. The other classes run one or two ranks without any other
worker: for evaluations, checks, inspections, and the trial run of `convoy validate`.

This module only lists the present ranks, in `Peers.ranks`. The collectives in `exchanges.py` read
that list, and make up for the absent ranks themselves.
"""

from collections import deque
from collections.abc import Sequence
from typing import Literal

import convoy_native
import torch
from torch import Tensor

from convoy_worker.process.errors import Code, ScriptError

Operation = Literal["sum", "max"]


class MissingRank(BaseException):
    """Ends a step that needs a broadcast from an absent rank. The code that started the step
    catches it, and a script's `except Exception` does not.
    """


class Peers:
    """The base class is also used directly, when all present ranks run on this worker. Its methods
    do nothing: a caller combines the values of the worker's own ranks in the buffer before it
    submits that, so without other workers the buffer already holds the result.
    """

    def __init__(self, ranks: Sequence[int], device: torch.device) -> None:
        # The indexes of the present ranks, on this worker or on others.
        self.ranks = ranks
        self.device = device

    def submit(self, buffer: Tensor, operation: Operation) -> None:
        """Starts an all-reduce of a vector of float32, int32 or int64."""

    def wait(self) -> None:
        """Waits for all submitted all-reduces."""

    def confirm(self) -> None:
        """Like `wait`, but also verifies that the results are valid. After an abort, NCCL may
        return wrong ones.
        """

    def check(self) -> None:
        """Raises `GroupBroken` if the group has failed."""

    def reduce(self, buffer: Tensor, operation: Operation = "sum") -> None:
        """A blocking all-reduce."""
        self.submit(buffer, operation)
        self.confirm()

    def gather_words(self, parts: dict[int, list[Tensor]], count: int) -> dict[int, list[Tensor]]:
        """An all-gather: takes `count` int64 vectors from each of this worker's ranks, and returns
        those of all present ranks. Both dicts are keyed by rank. The vectors' lengths may differ.
        """
        # Two sums over zeroed buffers, in which each rank fills only its own part: first the
        # lengths, then the contents.
        lengths = torch.zeros(len(self.ranks), count, dtype=torch.int64, device="cpu")
        for rank, vectors in parts.items():
            own_lengths = [len(vector) for vector in vectors]
            lengths[self.ranks.index(rank)] = torch.tensor(own_lengths, device="cpu")
        self.reduce(lengths.view(-1))
        words = torch.zeros(int(lengths.sum()), dtype=torch.int64, device=self.device)
        # The pieces are views of `words`: they fill it, and hold the result once it is reduced.
        pieces = words.split(lengths.view(-1).tolist())
        gathered = {
            rank: list(pieces[row * count : (row + 1) * count])
            for row, rank in enumerate(self.ranks)
        }
        for rank, vectors in parts.items():
            for piece, vector in zip(gathered[rank], vectors, strict=True):
                piece.copy_(vector)
        self.reduce(words)
        return gathered


class GroupPeers(Peers):
    """All ranks are present, and the Rust side (`exchange`) runs the all-reduces."""

    def __init__(self, exchange: convoy_native.Exchange, size: int, device: torch.device) -> None:
        super().__init__(range(size), device)
        self.exchange = exchange

    def submit(self, buffer: Tensor, operation: Operation) -> None:
        if not buffer.is_cpu and torch.cuda.current_stream() != torch.cuda.default_stream():
            # NCCL waits only for the default stream.
            torch.cuda.default_stream().wait_stream(torch.cuda.current_stream())
        self.exchange.submit(buffer, operation == "max")

    def wait(self) -> None:
        self.exchange.wait()

    def confirm(self) -> None:
        self.exchange.confirm()

    def check(self) -> None:
        self.exchange.check()


class RecordingPeers(Peers):
    """Records the result of each all-reduce, while several ranks run on this worker. With
    `ReplayingPeers`, it lets a check verify that a rank computes the same when it runs alone.
    """

    def __init__(self, ranks: Sequence[int], device: torch.device) -> None:
        super().__init__(ranks, device)
        self.results: list[Tensor] = []

    def submit(self, buffer: Tensor, operation: Operation) -> None:
        self.results.append(buffer.to("cpu", copy=True))


class ReplayingPeers(Peers):
    """Replays a recording to one rank, as if the other recorded ranks ran on other workers."""

    def __init__(self, recording: RecordingPeers) -> None:
        super().__init__(recording.ranks, recording.device)
        self.results = deque(recording.results)

    def submit(self, buffer: Tensor, operation: Operation) -> None:
        if not self.results or self.results[0].shape != buffer.shape:
            raise ScriptError(
                "a rank makes different collective calls depending on whether it shares a worker "
                "with another rank",
                hint="check for globals that a step modifies",
                code=Code.RANKS_DISAGREE,
            )
        buffer.copy_(self.results.popleft())

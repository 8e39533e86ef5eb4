"""The connection from one worker's ranks to the ranks on other workers, for a script with
`python.ranks`. All communication consists of in-place all-reduces.

`GroupPeers` is the real connection. The other classes let checks run a step on one worker alone.
"""

from collections import deque
from collections.abc import Sequence
from typing import Literal

import convoy_native
import torch
from torch import Tensor

from convoy_worker.process.errors import ScriptError

Operation = Literal["sum", "max"]


class MissingRank(BaseException):
    """Ends a step that runs without other workers, when it needs a value from an absent rank."""


class Peers:
    """The base class has no connection, so only `ranks`, the worker's own, are present. Each absent
    rank is assumed to contribute the same as the last present one.
    """

    def __init__(self, ranks: Sequence[int], device: torch.device) -> None:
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
        self.submit(buffer, operation)
        self.confirm()

    def gather_words(self, parts: dict[int, list[Tensor]], count: int) -> dict[int, list[Tensor]]:
        """An all-gather: takes `count` int64 vectors from each of this worker's ranks, and returns
        those of all present ranks. The vectors' lengths may differ.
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
    """Records the result of each all-reduce, while several ranks run on this worker."""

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
                "with another rank; check for globals that a step modifies"
            )
        buffer.copy_(self.results.popleft())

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
from typing import ClassVar

import convoy_native
import torch
from torch import Tensor

from convoy_worker.distributed.plan import Operation, Plan
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.tensors.packing import pack_text, unpack_text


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
        self.plan = Plan()

    @property
    def runs_ahead(self) -> bool:
        """Whether the host can queue work that needs an all-reduce without waiting for that."""
        return self.device.type != "cpu"

    def submit(self, buffer: Tensor, operation: Operation) -> None:
        """Starts an all-reduce of a vector of float32, int32 or int64."""

    def wait(self) -> None:
        """Waits for all submitted all-reduces."""

    def wait_on_gpu(self) -> None:
        """Makes the GPU's later work wait for the submitted all-reduces of its buffers. The host
        goes on. Does nothing on a CPU.
        """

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
        own_lengths = [0] * (len(self.ranks) * count)
        for rank, vectors in parts.items():
            start = self.ranks.index(rank) * count
            own_lengths[start : start + count] = map(Tensor.numel, vectors)
        reduced = torch.tensor(own_lengths, dtype=torch.int64, device="cpu")
        self.reduce(reduced)
        lengths = reduced.tolist()
        words = torch.zeros(sum(lengths), dtype=torch.int64, device=self.device)
        # The pieces are views of `words`: they fill it, and hold the result once it is reduced.
        pieces = words.split_with_sizes(lengths)
        gathered = {
            rank: list(pieces[row * count : (row + 1) * count])
            for row, rank in enumerate(self.ranks)
        }
        for rank, vectors in parts.items():
            for piece, vector in zip(gathered[rank], vectors, strict=True):
                piece.copy_(vector)
        self.reduce(words)
        return gathered

    def gather_texts(self, texts: dict[int, str]) -> dict[int, str]:
        """Takes a text from each of this worker's ranks, and returns those of all present ranks."""
        gathered = self.gather_words({rank: [pack_text(text)] for rank, text in texts.items()}, 1)
        return {rank: unpack_text(words) for rank, (words,) in gathered.items()}


class GroupPeers(Peers):
    """All ranks are present, and the Rust side (`exchange`) runs the all-reduces."""

    # An instance serves one step, and passes its plan on to the next.
    latest_plan: ClassVar[Plan] = Plan()

    def __init__(self, exchange: convoy_native.Exchange, size: int, device: torch.device) -> None:
        super().__init__(range(size), device)
        self.exchange = exchange
        group_number = exchange.group_number()
        if GroupPeers.latest_plan.group_number != group_number:
            GroupPeers.latest_plan = Plan(group_number)
        self.plan = GroupPeers.latest_plan

    def submit(self, buffer: Tensor, operation: Operation) -> None:
        if not buffer.is_cpu and is_on_other_stream():
            # NCCL waits only for the default stream.
            torch.cuda.default_stream().wait_stream(torch.cuda.current_stream())
        self.exchange.submit(buffer, operation == "max")

    def wait(self) -> None:
        self.exchange.wait()

    def wait_on_gpu(self) -> None:
        if self.device.type == "cpu":
            return
        self.exchange.wait_on_gpu()
        if is_on_other_stream():
            torch.cuda.current_stream().wait_stream(torch.cuda.default_stream())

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
        result = self.results.popleft() if self.results else None
        if result is None or (result.shape, result.dtype) != (buffer.shape, buffer.dtype):
            raise calls_differ_from_recording()
        buffer.copy_(result)

    def gather_texts(self, texts: dict[int, str]) -> dict[int, str]:
        """Ranks exchange texts only after a disagreement, which the recording does not have."""
        raise calls_differ_from_recording()


def calls_differ_from_recording() -> ScriptError:
    return ScriptError(
        "a rank makes different collective calls depending on whether it shares a worker with "
        "another rank",
        hint="check for globals that a step modifies",
        code=Code.RANKS_DISAGREE,
    )


def is_on_other_stream() -> bool:
    return torch.cuda.current_stream() != torch.cuda.default_stream()

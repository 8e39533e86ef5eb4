"""The basic collectives (gather, broadcast and all-reduce) from which Convoy builds the rest of
`torch.distributed` for scripts with `python.ranks`.

One worker may run several ranks. Results don't depend on which worker runs which rank, because
values are either gathered and then reduced in rank order, or summed as integers.

Each class is a `Call`: every rank creates one, and its *answer* is what the collective returns.
Outside a step, as in `setup()`, ranks run one after another, and `answer_outside_step` supplies it.

Two kinds of ranks supply no values:

- A *shadow* is the rank of a spare worker. It repeats rank 0's work and needs the answers, but
  must not count as a second rank 0. `contributing(calls)` leaves out its call, and so is empty on a
  spare.
- An *absent* rank is one that `peers.ranks` lacks, because an evaluation or a check runs only some
  ranks. Each call substitutes values for it from the present ranks.
"""

import functools
import math
from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor

from convoy_worker.distributed.call import Call, contributing
from convoy_worker.distributed.peers import MissingRank, Peers
from convoy_worker.distributed.rank import Rank
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.tensors.gpu import digest_on
from convoy_worker.tensors.gradients import ABSENT, magnitudes_of
from convoy_worker.tensors.packing import flat_bytes, words_for

REDUCTIONS: dict[str, Callable[[Tensor, Tensor], Tensor]] = {
    "SUM": torch.add,
    "AVG": torch.add,
    "PRODUCT": torch.mul,
    "MIN": torch.minimum,
    "MAX": torch.maximum,
    "BAND": torch.bitwise_and,
    "BOR": torch.bitwise_or,
    "BXOR": torch.bitwise_xor,
}
# Gathering sends each rank's tensor to all others. With more than two ranks and more than this many
# elements in total, it is cheaper to sum floats in fixed point.
MAX_GATHERED_ELEMENTS = 1 << 20
# The bits of an int64 that a sum may fill.
SUM_BITS = 62
# A larger result follows a header of its own. The host waits for it anyway, and a frame is sent in
# vain whenever the shape differs from that in the previous step.
MAX_CONFIRMED_FRAME_WORDS = 1 << 16


class Barrier(Call):
    def answer_outside_step(self) -> None:
        """Does nothing: outside a step, ranks run one at a time, so there is nobody to wait for."""


class Gather(Call):
    """Returns the tensors of all ranks, stacked."""

    def __init__(self, name: str, tensor: Tensor) -> None:
        super().__init__(
            f"{name} of {str(tensor.dtype).removeprefix('torch.')} {list(tensor.shape)}"
        )
        if tensor.layout != torch.strided:
            raise ScriptError(
                f"{self.line}: {name} of a sparse tensor is not supported",
                hint="call to_dense() first",
                code=Code.UNSUPPORTED_FEATURE,
            )
        self.tensor = tensor.detach()

    def digest(self) -> str:
        return digest_on(self.tensor.device, [self.tensor])

    def senders(self, peers: Peers) -> Sequence[int]:
        return peers.ranks

    def payload_words(self, peers: Peers) -> int:
        """The bytes travel as int64 *words*, in a row for each sender. Each worker fills only the
        rows of its own ranks, and adding the others' zeros leaves every bit as is.
        """
        return len(self.senders(peers)) * max(words_for(self.tensor.nbytes), 1)

    def frame_words(self, peers: Peers) -> int | None:
        words = self.payload_words(peers)
        if self.needs_confirmation and words > MAX_CONFIRMED_FRAME_WORDS:
            return None
        return words

    def perform(self, calls: list[Any], magnitudes: list[float], peers: Peers) -> Tensor:
        words = torch.zeros(self.payload_words(peers), dtype=torch.int64, device=peers.device)
        self.pack(contributing(calls), words, peers)
        peers.reduce(words)
        return self.unpack(words, peers)

    def pack(self, calls: list[Any], words: Tensor, peers: Peers) -> None:
        senders = self.senders(peers)
        rows = words.view(len(senders), -1).view(torch.uint8)
        for call in calls:
            if call.rank.index in senders:
                rows[senders.index(call.rank.index), : call.tensor.nbytes] = flat_bytes(call.tensor)

    def sent_tensors(self, words: Tensor, peers: Peers) -> Tensor:
        """The tensors of the senders, stacked."""
        own = self.tensor
        count = len(self.senders(peers))
        values = words.view(count, -1).view(own.dtype)[:, : own.numel()]
        return values.reshape(count, *own.shape).to(own.device)

    def unpack(self, words: Tensor, peers: Peers) -> Tensor:
        stacked = self.sent_tensors(words, peers)
        if len(stacked) == Rank.world.size:
            return stacked
        # Each absent rank gets the tensor of the last present one.
        rows = []
        for rank in range(Rank.world.size):
            row = peers.ranks.index(rank) if rank in peers.ranks else -1
            rows.append(stacked[row])
        return torch.stack(rows)


class Broadcast(Gather):
    """Returns the tensor of the rank `source`."""

    def __init__(self, name: str, tensor: Tensor, source: int) -> None:
        super().__init__(f"{name} from rank {source}", tensor)
        if not 0 <= source < Rank.world.size:
            raise ScriptError(
                f"{self.line}: {name} from rank {source} is out of range for world size "
                f"{Rank.world.size}",
                hint="increase training.data_shards",
            )
        self.source = source

    def digest(self) -> str:
        # Only the source's tensor matters, since a receiver's may hold arbitrary values.
        return super().digest() if self.rank.index == self.source else ""

    def answer_outside_step(self) -> Tensor:
        """Records rank 0's broadcasts, and replays them to the other ranks, which run later.

        `rank.broadcasts` is the recording: one list object that the worker's ranks share. Each rank
        has its own position in it, `rank.received_broadcasts`. Every worker builds rank 0 first,
        even if it does not train that rank.
        """
        rank = self.rank
        if self.source != 0:
            # This raises an error.
            return super().answer_outside_step()
        # A rank 0 that is built again finds the recording already there, and replays it too.
        if rank.index == 0 and rank.received_broadcasts == len(rank.broadcasts):
            rank.broadcasts.append(self.tensor.to("cpu", copy=True))
        is_recorded = rank.received_broadcasts < len(rank.broadcasts)
        if not is_recorded or not self.fits(rank.broadcasts[rank.received_broadcasts]):
            raise ScriptError(
                f"{self.line}: rank {rank.index} calls {self.signature}, but rank 0 did not make "
                "that call",
                hint="make the same calls on all ranks",
                code=Code.RANKS_DISAGREE,
            )
        rank.received_broadcasts += 1
        return rank.broadcasts[rank.received_broadcasts - 1].to(self.tensor.device)

    def fits(self, sent: Tensor) -> bool:
        return sent.shape == self.tensor.shape and sent.dtype == self.tensor.dtype

    def senders(self, peers: Peers) -> Sequence[int]:
        return [self.source]

    def unpack(self, words: Tensor, peers: Peers) -> Tensor:
        return self.sent_tensors(words, peers)[0]

    def perform(self, calls: list[Any], magnitudes: list[float], peers: Peers) -> Tensor:
        if self.source in peers.ranks:
            return super().perform(calls, magnitudes, peers)
        if self.source == 0:
            # Rank 0 is absent only in evaluations and inspections, so using the local value is
            # safe. The checks that need bit-identical results always include rank 0.
            return self.tensor.clone()
        raise MissingRank(
            f"{self.line}: {self.signature} can only be called during a training step"
        )


class AllReduce(Gather):
    """Returns the reduced tensor."""

    def __init__(self, name: str, tensor: Tensor, operation: str) -> None:
        super().__init__(f"{name} ({operation})", tensor)
        if operation not in REDUCTIONS:
            raise ScriptError(
                f"{self.line}: {name} with {operation} is not supported",
                hint=f"use one of {', '.join(REDUCTIONS)}",
                code=Code.UNSUPPORTED_FEATURE,
            )
        self.operation = operation

    def uses_fixed_point(self) -> bool:
        size = Rank.world.size
        is_float_sum = (
            self.operation in ("SUM", "AVG")
            and self.tensor.is_floating_point()
            and self.tensor.dtype != torch.float64
        )
        return is_float_sum and size > 2 and size * self.tensor.numel() > MAX_GATHERED_ELEMENTS

    def frame_words(self, peers: Peers) -> int | None:
        return None if self.uses_fixed_point() else super().frame_words(peers)

    def measure(self, calls: list[Any]) -> list[float]:
        """Returns the largest absolute value on this worker if the sum should use fixed point;
        otherwise []. `perform` receives the maximum over all workers as `magnitudes`.
        """
        if not self.uses_fixed_point():
            return []
        # A spare has no tensor to measure. `ABSENT` is -1, so it doesn't affect the maximum. It
        # means "no tensor", and is unrelated to absent ranks.
        return [max(magnitudes_of([call.tensor for call in contributing(calls)]), default=ABSENT)]

    def perform(self, calls: list[Any], magnitudes: list[float], peers: Peers) -> Tensor:
        # Integers can't hold infinity or NaN, so such tensors are gathered too, like those that
        # `measure` has ruled out, and reduced in rank order.
        if magnitudes and math.isfinite(magnitudes[0]):
            return self.result_from(self.sum_in_fixed_point(calls, magnitudes[0], peers))
        return super().perform(calls, magnitudes, peers)

    def unpack(self, words: Tensor, peers: Peers) -> Tensor:
        stacked = super().unpack(words, peers)
        return self.result_from(functools.reduce(REDUCTIONS[self.operation], stacked))

    def result_from(self, total: Tensor) -> Tensor:
        if self.operation != "AVG":
            return total
        rounding_mode = None if total.is_floating_point() else "trunc"
        return torch.div(total, Rank.world.size, rounding_mode=rounding_mode)

    def sum_in_fixed_point(self, calls: list[Any], magnitude: float, peers: Peers) -> Tensor:
        """Sums the tensors as int64. `magnitude` is their largest absolute value on any rank.
        Values down to a millionth of it lose no precision, even with 4,096 ranks.
        """
        size = Rank.world.size
        # The largest power of two at which a sum over all ranks is sure to fit in SUM_BITS.
        rank_bits = (size - 1).bit_length()
        _, magnitude_bits = math.frexp(magnitude)
        scale = 2.0 ** (SUM_BITS - rank_bits - magnitude_bits)
        total = torch.zeros(self.tensor.shape, dtype=torch.int64, device=peers.device)
        for call in contributing(calls):
            total += call.tensor.to(peers.device, torch.float64).mul_(scale).round_().long()
        peers.reduce(total.view(-1))
        # If some ranks are absent, scale the sum of the present ones up to the world size.
        factor = size / len(peers.ranks) / scale
        return total.double().mul_(factor).to(self.tensor.device, self.tensor.dtype)

"""Averages the gradients of a module over all ranks during a backward pass, as DDP does. This is
used for scripts with `python.ranks`, where one worker may run several ranks.

Gradients are reduced in *buckets* of several parameters. With `reproducibility = "bitwise"`, the
ranks first agree on each gradient's *magnitude* (largest absolute value), which travels in the
header that precedes each collective. They then scale the gradients to integers and sum those. The
scales therefore don't depend on earlier steps, and the sums can't overflow.

An *average* is a `GradientAverage`. Each rank has one per DDP module, but the ranks of a worker
share one `BucketSums` for that module.

Ranks communicate through a `Call`. Each rank creates one and calls `send`. When all of a worker's
ranks have done so, `measure` and then `perform` run once, with the first rank's call as `self` and
all the calls as `calls`. In between, the workers take the maximum of what `measure` returned. A
backward pass makes two kinds of call:

1. A `BucketAverage` for each bucket adds up the local ranks' gradients, and starts the all-reduce.
   On a spare worker, `contributing(calls)` is empty, so it adds zeros.
2. `EndOfBackward` waits for the sums and turns them into means, which each rank then copies.
"""

import collections
import contextlib
import functools
import math
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_leaves

from convoy_worker.distributed.call import Call, contributing
from convoy_worker.distributed.exchanges import Broadcast
from convoy_worker.distributed.lockstep import MAX_MAGNITUDES
from convoy_worker.distributed.peers import Peers
from convoy_worker.distributed.pending_gradients import unmark_cleared
from convoy_worker.distributed.rank import Rank
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.job_code import calling_line
from convoy_worker.tensors.bucket_sums import (
    ABSENT,
    BucketSums,
    Rounding,
    add_gradient_hook,
    magnitudes_of,
)
from convoy_worker.tensors.gpu import digest_on
from convoy_worker.tensors.packing import flat_bytes, is_expanded

# The bits of an int32 that a sum may fill.
SUM_BITS = 30
# Keeps a scale, its product with the number of ranks, and their inverses within float32.
MAX_EXPONENT = 110

# The original, saved before `data_parallel.install` replaces it with `backward` below.
torch_backward = torch.autograd.backward


class GradientAverage:
    """One rank's side of the averaging for one DDP module.

    A forward pass calls `arm`. During the backward pass, `on_gradient` sends complete buckets. At
    its end, `finish_averages` sends the rest, waits for the sums, and calls `assign`.

    All ranks must make the same calls, so buckets are sent in index order: `next_bucket` is the
    first one not sent yet. It is complete once its set in `awaited` is empty.
    """

    def __init__(self, module: nn.Module, overlaps: bool, ignored: Sequence[str] = ()) -> None:
        """`overlaps` reduces buckets while the backward pass is still running, which requires all
        ranks to use the same parameters. `ignored` names parameters and buffers to skip.
        """
        rank = Rank.current
        # Only `setup()` runs on a training rank (a replica) outside a step.
        if not rank.is_replica or rank.is_in_step:
            raise ScriptError(
                f"{calling_line(Rank.world.script)}: DistributedDataParallel must be created in "
                "setup(), which runs once for each rank"
            )
        self.module = module
        self.overlaps = overlaps
        self.ignored = ignored
        named = {
            name: value
            for name, value in module.named_parameters()
            if name not in ignored and value.is_floating_point() and value.numel()
        }
        self.names = list(named)
        self.parameters: list[Tensor] = list(named.values())
        # The position among this rank's averages, which matches it with those of other ranks.
        self.number = len(rank.averages)
        rank.averages.append(self)
        self.sums = shared_sums(self.number, self.parameters)
        self.hooks = [
            add_gradient_hook(parameter, functools.partial(self.on_gradient, index))
            for index, parameter in enumerate(self.parameters)
        ]
        # Whether the next forward pass first copies the buffers from rank 0. The DDP module in
        # `data_parallel` reads and updates this. It is saved with the rank's state.
        self.syncs_buffers = True
        self.disarm()

    def arm(self) -> None:
        """Makes the next backward pass that reaches the module average its gradients."""
        self.is_armed = True

    def disarm(self) -> None:
        """Resets the state of a backward pass. Gradients are ignored until the next `arm`."""
        self.is_armed = False
        # The parameters that each bucket still waits for; None until a backward pass reaches the
        # module.
        self.awaited: list[set[int]] | None = None
        self.next_bucket = 0
        # The divisor that turns each parameter's sum into its mean, for parameters that have a
        # gradient. `BucketAverage.perform` fills it in, and only for the worker's first rank.
        self.divisors: dict[int, float] = {}

    def begin_pass(self) -> list[set[int]]:
        """Returns `awaited`, which the first gradient of a backward pass creates."""
        if self.awaited is None:
            self.awaited = [
                {index for index in members if self.parameters[index].requires_grad}
                for members in self.sums.members
            ]
        return self.awaited

    def on_gradient(self, index: int, _: Tensor) -> None:
        if not self.is_armed:
            return
        awaited = self.begin_pass()
        bucket = self.sums.bucket_of[index]
        if bucket < self.next_bucket:
            raise ScriptError(
                f"{self.names[index]} got two gradients in one backward pass",
                hint="pass use_reentrant=False to torch.utils.checkpoint, or static_graph=True to "
                "DistributedDataParallel",
                code=Code.UNSUPPORTED_FEATURE,
            )
        awaited[bucket].discard(index)
        while self.overlaps and self.next_bucket < len(awaited) and not awaited[self.next_bucket]:
            self.send_next_bucket()

    def send_next_bucket(self) -> None:
        bucket = self.next_bucket
        self.next_bucket += 1
        if any(self.parameters[index].requires_grad for index in self.sums.members[bucket]):
            BucketAverage(self, bucket).send()

    def send_remaining_buckets(self) -> None:
        while self.next_bucket < len(self.sums.buckets):
            self.send_next_bucket()

    @torch.no_grad()
    def assign(self, indexes: list[int]) -> None:
        """Sets these parameters' gradients to copies of the means, which all local ranks share."""
        targets: dict[torch.dtype, list[Tensor]] = collections.defaultdict(list)
        sources: dict[torch.dtype, list[Tensor]] = collections.defaultdict(list)
        for index in indexes:
            parameter = self.parameters[index]
            mean = self.sums.views[index]
            if parameter.grad is None:
                parameter.grad = mean.to(parameter.dtype, copy=True)
            elif parameter.grad.is_sparse:
                parameter.grad = mean.to(parameter.dtype).to_sparse(parameter.grad.sparse_dim())
            else:
                targets[parameter.grad.dtype].append(parameter.grad)
                sources[parameter.grad.dtype].append(mean)
        # Before torch 2.11, the CUDA kernel treats all targets of a call as the type of the first.
        for dtype, gradients in targets.items():
            torch._foreach_copy_(gradients, sources[dtype])
        self.disarm()

    @torch.no_grad()
    def broadcast_parameters(self) -> None:
        """Copies rank 0's weights, as DDP does, since `setup()` may seed each rank differently."""
        for parameter in self.parameters:
            name = "the broadcast of DistributedDataParallel's parameters"
            parameter.copy_(Broadcast(name, parameter, 0).send())

    @torch.no_grad()
    def broadcast_buffers(self) -> None:
        """Copies rank 0's buffers, all in one broadcast of their bytes."""
        buffers = [
            buffer.data
            for name, buffer in self.module.named_buffers()
            if name not in self.ignored and buffer.numel()
        ]
        # Sort by element size, largest first, so that each buffer is aligned in the flat byte
        # tensor.
        buffers.sort(key=lambda buffer: -buffer.element_size())
        if not buffers:
            return
        flat = torch.cat([flat_bytes(buffer).to(buffers[0].device) for buffer in buffers])
        broadcast = Broadcast("the broadcast of DistributedDataParallel's buffers", flat, 0)
        # An evaluation warns of the script's own collectives, but not of this one.
        broadcast.is_from_script = False
        received = broadcast.send()
        # During a step, rank 0 would only receive its own values back.
        if Rank.current.index == 0 and Rank.current.is_in_step:
            return
        parts = received.split([buffer.nbytes for buffer in buffers])
        for buffer, part in zip(buffers, parts, strict=True):
            if not is_expanded(buffer):
                buffer.copy_(part.view(buffer.dtype).view(buffer.shape))

    def remove_hooks(self) -> None:
        """Lets the parameters be freed; the hooks keep them in a reference cycle."""
        for hook in self.hooks:
            hook.remove()


def shared_sums(number: int, parameters: list[Tensor]) -> BucketSums:
    """The sums for each rank's `number`-th GradientAverage, which all local ranks share."""
    world = Rank.world
    if number == len(world.sums):
        # Put frozen parameters in buckets of their own, which need no reduction. Also limit the
        # parameters per bucket, because a header holds at most MAX_MAGNITUDES magnitudes.
        keys = [
            (parameter.requires_grad, index // MAX_MAGNITUDES)
            for index, parameter in enumerate(parameters)
        ]
        distinct_keys = sorted(set(keys))
        groups = [distinct_keys.index(key) for key in keys]
        world.sums.append(BucketSums(parameters, groups, world.device, world.is_bitwise))
    sums = world.sums[number]
    if [view.shape for view in sums.views] != [parameter.shape for parameter in parameters]:
        raise ScriptError(
            f"{calling_line(world.script)}: the module of rank {Rank.current.index} differs from "
            "rank 0's",
            hint="build the same module on all ranks",
            code=Code.RANKS_DISAGREE,
        )
    if any(parameter.device.type != world.device.type for parameter in parameters):
        raise ScriptError(
            f"{calling_line(world.script)}: the module is not on {world.device}",
            hint="add a `device` argument to setup(), and call .to(device)",
        )
    return sums


class BucketAverage(Call):
    """The collective that starts summing one bucket, while the backward pass continues."""

    is_blocking = False

    def __init__(self, average: GradientAverage, bucket: int) -> None:
        super().__init__(
            f"a backward pass through DistributedDataParallel number {average.number + 1} (bucket "
            f"{bucket})"
        )
        self.average = average
        self.bucket = bucket
        gradients = {
            index: average.parameters[index].grad for index in average.sums.members[bucket]
        }
        self.gradients = {
            index: average.sums.in_layout(index, gradient.detach())
            for index, gradient in gradients.items()
            if gradient is not None
        }

    def digest(self) -> str:
        return digest_on(Rank.world.device, self.gradients.values())

    def measure(self, calls: list[Any]) -> list[float]:
        """For each parameter of the bucket, its largest magnitude on this worker's ranks, or
        `ABSENT` if none of them has a gradient for it.
        """
        largest = dict.fromkeys(self.average.sums.members[self.bucket], ABSENT)
        gradients = [item for call in contributing(calls) for item in call.gradients.items()]
        magnitudes = magnitudes_of([gradient for _, gradient in gradients])
        for (index, _), magnitude in zip(gradients, magnitudes, strict=True):
            largest[index] = max(largest[index], magnitude)
        return list(largest.values())

    def perform(self, calls: list[Any], magnitudes: list[float], peers: Peers) -> None:
        sums = self.average.sums
        # The parameters that have a gradient on any rank. The others keep a gradient of None.
        present = {
            index: magnitude
            for index, magnitude in zip(sums.members[self.bucket], magnitudes, strict=True)
            if magnitude != ABSENT
        }
        if not present:
            return
        # Choose for each parameter the power of two at which the sum over all ranks still fits.
        # That sum needs `rank_bits` more bits than one rank's value, and a magnitude is less than
        # 2 ** frexp(magnitude)[1].
        rank_bits = (Rank.world.size - 1).bit_length()
        exponents = {
            index: min(SUM_BITS - rank_bits - math.frexp(magnitude)[1], MAX_EXPONENT)
            for index, magnitude in present.items()
        }
        scales = {
            index: 2.0**exponent if sums.is_bitwise else 1.0
            for index, exponent in exponents.items()
        }
        rounding = Rounding(scales, limit=2.0 ** (SUM_BITS - rank_bits))
        self.add([call.gradients for call in contributing(calls)], rounding)
        peers.submit(sums.buckets[self.bucket], "sum")
        for index, scale in scales.items():
            if math.isfinite(present[index]):
                # Count only the ranks that take part: a check or an inspection runs just a few.
                self.average.divisors[index] = scale * len(peers.ranks)
            else:
                # Some rank's gradient is not finite. Make it NaN on all ranks, so that every
                # GradScaler skips its update.
                self.average.divisors[index] = math.nan

    def add(self, contributions: list[dict[int, Tensor]], rounding: Rounding) -> None:
        """Overwrites the bucket with the sum of `contributions`, one for each local rank."""
        sums = self.average.sums
        if sums.on_gpu:
            sums.buckets[self.bucket].zero_()
            for gradients in contributions:
                if gradients:
                    sums.add_all_on_gpu(self.bucket, gradients, rounding)
            return
        for index in sums.members[self.bucket]:
            own = [gradients[index] for gradients in contributions if index in gradients]
            if not own:
                sums.parts[index].zero_()
            for position, gradient in enumerate(own):
                sums.add_one_on_cpu(index, gradient, rounding, is_first=position == 0)


class EndOfBackward(Call):
    """Waits for the sums. Returns, for each average, the parameters that have a gradient."""

    def __init__(self, averages: list[GradientAverage]) -> None:
        numbers = ", ".join(str(average.number + 1) for average in averages)
        super().__init__(
            f"the end of a backward pass through DistributedDataParallel number {numbers}"
        )
        self.averages = averages

    def perform(self, calls: list[Any], magnitudes: list[float], peers: Peers) -> list[list[int]]:
        # Wait for the all-reduces. This raises if a worker was lost meanwhile.
        peers.confirm()
        # `self` is the call of the worker's first rank, whose averages hold the `divisors`.
        for average in self.averages:
            sums = average.sums
            # Turn the sums into means. `to_floats` divides only integer sums.
            sums.to_floats(average.divisors)
            if not sums.is_bitwise and average.divisors:
                views = [sums.views[index] for index in average.divisors]
                torch._foreach_div_(views, list(average.divisors.values()))
        return [list(average.divisors) for average in self.averages]


def finish_averages(rank: Rank) -> None:
    """Completes the averages that a backward pass has reached."""
    reached = [average for average in rank.averages if average.awaited is not None]
    if not reached:
        return
    for average in reached:
        average.send_remaining_buckets()
    for average, indexes in zip(reached, EndOfBackward(reached).send(), strict=True):
        average.assign(indexes)


def backward(tensors: Any, *arguments: Any, **options: Any) -> None:
    """Replaces `torch.autograd.backward`, to finish averaging when the backward pass ends."""
    rank = Rank.current
    with contextlib.ExitStack() as stack:
        # Reentrant activation checkpointing nests backward passes.
        is_outermost = rank.backward_depth == 0
        if is_outermost:
            # Gradients that an optimizer has used in this step are marked, so that they are not
            # saved with the state. If they were zeroed in place since, this pass refills them with
            # unused values, so remove their marks.
            for optimizer in rank.updated:
                unmark_cleared(optimizer)
            stack.enter_context(
                rank.observer.around_backward(
                    [loss for loss in tree_leaves(tensors) if isinstance(loss, Tensor)]
                )
            )
            # `training.precision` covers the whole step, but a backward pass must not be autocast.
            stack.enter_context(torch.autocast(Rank.world.device.type, enabled=False))
        rank.backward_depth += 1
        try:
            torch_backward(tensors, *arguments, **options)
        finally:
            rank.backward_depth -= 1
        if is_outermost:
            finish_averages(rank)

"""Averages the gradients of a module over all ranks during a backward pass, as DDP does. This is
used for scripts with `python.ranks`, where one worker may run several ranks.

Gradients are reduced in *buckets* of several parameters; see `buckets`. An *average* is a
`GradientAverage`. Each rank has one per DDP module, but the ranks of a worker share that module's
buckets.

A backward pass makes two kinds of `Call`:

1. One for each bucket adds up the local ranks' gradients, and starts the all-reduce. The header
   that precedes it carries the gradients' magnitudes. A spare worker contributes zeros.
2. `EndOfBackward` waits for the sums, and each rank then sets its gradients to the means.
"""

import contextlib
import functools
from collections.abc import Iterator, Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_leaves

from convoy_worker.distributed.buckets import (
    Bucket,
    GpuBucket,
    HostBucket,
    Summation,
    plan_buckets,
)
from convoy_worker.distributed.call import Call, GpuCall, contributing
from convoy_worker.distributed.headers import MAX_MAGNITUDES
from convoy_worker.distributed.peers import Peers
from convoy_worker.distributed.pending_gradients import unmark_cleared
from convoy_worker.distributed.plan import Reduction
from convoy_worker.distributed.rank import Rank
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.job_code import calling_line
from convoy_worker.tensors.distortion import distort
from convoy_worker.tensors.gpu import digest_on
from convoy_worker.tensors.gpu_sums import Gradients
from convoy_worker.tensors.gradients import ABSENT, GradientHook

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
        ranks to use the same parameters. `ignored` names parameters to skip.
        """
        rank = Rank.current
        # Only `setup()` runs on a training rank outside a step.
        if not rank.is_trained or rank.is_in_step:
            raise ScriptError(
                f"{calling_line(Rank.world.script)}: DistributedDataParallel must be created in "
                "setup(), which runs once for each rank"
            )
        self.overlaps = overlaps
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
        self.buckets = shared_buckets(self.number, self.parameters)
        # The position of each parameter's bucket.
        self.bucket_of = {
            member.parameter_index: position
            for position, bucket in enumerate(self.buckets)
            for member in bucket.members
        }
        self.hooks = [
            GradientHook(parameter, functools.partial(self.on_gradient, index))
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
        # The buckets whose all-reduce has been started. Only the worker's first rank lists them.
        self.submitted: list[Bucket] = []

    def begin_pass(self) -> list[set[int]]:
        """Returns `awaited`, which the first gradient of a backward pass creates."""
        if self.awaited is None:
            self.awaited = [set(self.trained_members(bucket)) for bucket in self.buckets]
        return self.awaited

    def trained_members(self, bucket: Bucket) -> Iterator[int]:
        for member in bucket.members:
            if self.parameters[member.parameter_index].requires_grad:
                yield member.parameter_index

    def on_gradient(self, index: int, _: Tensor) -> None:
        if not self.is_armed:
            return
        awaited = self.begin_pass()
        bucket = self.bucket_of[index]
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
        position = self.next_bucket
        self.next_bucket += 1
        bucket = self.buckets[position]
        if next(self.trained_members(bucket), None) is None:
            return
        signature = (
            f"a backward pass through DistributedDataParallel number {self.number + 1} (bucket "
            f"{position})"
        )
        if isinstance(bucket, GpuBucket):
            GpuBucketSum(signature, self, bucket).send()
        else:
            HostBucketSum(signature, self, bucket).send()

    def send_remaining_buckets(self) -> None:
        while self.next_bucket < len(self.buckets):
            self.send_next_bucket()

    @torch.no_grad()
    def assign(self, buckets: list[Bucket]) -> None:
        """Sets the gradients to the means in these buckets, which all local ranks share."""
        for bucket in buckets:
            bucket.assign(self.parameters)
        self.disarm()

    def remove_hooks(self) -> None:
        """Lets the parameters be freed; the hooks keep them in a reference cycle."""
        for hook in self.hooks:
            hook.remove()


def shared_buckets(number: int, parameters: list[Tensor]) -> list[Bucket]:
    """The buckets for each rank's `number`-th GradientAverage, which all local ranks share."""
    world = Rank.world
    if number == len(world.buckets):
        # Put frozen parameters in buckets of their own, which need no reduction. Also limit the
        # parameters per bucket, because a header holds at most MAX_MAGNITUDES magnitudes.
        keys = [
            (parameter.requires_grad, index // MAX_MAGNITUDES)
            for index, parameter in enumerate(parameters)
        ]
        distinct_keys = sorted(set(keys))
        groups = [distinct_keys.index(key) for key in keys]
        summation = Summation(world.device, world.is_bitwise, world.size)
        world.buckets.append(plan_buckets(parameters, groups, summation))
    buckets = world.buckets[number]
    planned_shapes = {
        member.parameter_index: member.shape for bucket in buckets for member in bucket.members
    }
    if planned_shapes != {index: parameter.shape for index, parameter in enumerate(parameters)}:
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
    return buckets


class HostBucketSum(Call):
    """The collective that starts summing a bucket on CPUs, while the backward pass continues."""

    is_blocking = False

    def __init__(self, signature: str, average: GradientAverage, bucket: HostBucket) -> None:
        super().__init__(signature)
        self.average = average
        self.bucket = bucket
        self.gradients = bucket.gradients_of(average.parameters)
        self.flat_gradients = bucket.flatten(self.gradients)

    def digest(self) -> str:
        return digest_of_gradients(self.bucket, self.gradients)

    def frame_words(self, peers: Peers) -> None:
        return None

    def measure(self, calls: list[Any]) -> list[float]:
        return self.bucket.measure([call.flat_gradients for call in contributing(calls)])

    def perform(self, calls: list[Any], magnitudes: list[float], peers: Peers) -> None:
        if max(magnitudes) == ABSENT:
            return
        contributions = [call.flat_gradients for call in contributing(calls)]
        # Count only the ranks that take part: a check or an inspection runs just a few.
        self.bucket.add(contributions, magnitudes, len(peers.ranks))
        peers.submit(self.bucket.sums, "sum")
        self.average.submitted.append(self.bucket)


class GpuBucketSum(GpuCall):
    """The collective that starts summing a bucket on GPUs, while the backward pass continues."""

    def __init__(self, signature: str, average: GradientAverage, bucket: GpuBucket) -> None:
        super().__init__(signature)
        self.average = average
        self.bucket = bucket
        self.gradients = [
            gradient.to_dense() if gradient is not None and gradient.is_sparse else gradient
            for gradient in bucket.gradients_of(average.parameters)
        ]

    def digest(self) -> str:
        return digest_of_gradients(self.bucket, self.gradients)

    def reduction(self) -> Reduction:
        return Reduction(self.bucket.length, self.bucket.dtype, Rank.world.device, "sum")

    def measure_on_gpu(self, calls: list[Any]) -> Tensor:
        return self.bucket.measure([call.gradients for call in calls])

    def perform_on_gpu(self, calls: list[Any], magnitudes: Tensor, peers: Peers) -> None:
        if self.bucket.summation.is_bitwise:
            # The scales depend on the magnitudes.
            peers.wait_on_gpu()
        self.bucket.add([call.gradients for call in calls], magnitudes)
        peers.submit(self.bucket.sums, "sum")
        self.average.submitted.append(self.bucket)


def digest_of_gradients(bucket: Bucket, gradients: Gradients) -> str:
    present = [gradient.detach() for gradient in gradients if gradient is not None]
    return digest_on(bucket.summation.device, [gradient.to_dense().float() for gradient in present])


class EndOfBackward(Call):
    """Waits for the sums. Returns, for each average, the buckets that hold new means."""

    needs_confirmation = False
    sets_gradients = True

    def __init__(self, averages: list[GradientAverage]) -> None:
        numbers = ", ".join(str(average.number + 1) for average in averages)
        super().__init__(
            f"the end of a backward pass through DistributedDataParallel number {numbers}"
        )
        self.averages = averages

    def perform(
        self, calls: list[Any], magnitudes: list[float], peers: Peers
    ) -> list[list[Bucket]]:
        # This raises if a worker was lost meanwhile.
        peers.confirm()
        return self.finish_buckets(peers)

    def unpack(self, words: Tensor, peers: Peers) -> list[list[Bucket]]:
        return self.finish_buckets(peers)

    def finish_buckets(self, peers: Peers) -> list[list[Bucket]]:
        # `self` is the call of the worker's first rank, whose averages list the buckets.
        for average in self.averages:
            for bucket in average.submitted:
                if isinstance(bucket, GpuBucket):
                    bucket.divide(len(peers.ranks))
        return [average.submitted for average in self.averages]


def finish_averages(rank: Rank) -> None:
    """Completes the averages that a backward pass has reached."""
    reached = [average for average in rank.averages if average.awaited is not None]
    if not reached:
        return
    for average in reached:
        average.send_remaining_buckets()
    for average, buckets in zip(reached, EndOfBackward(reached).send(), strict=True):
        average.assign(buckets)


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
            stack.enter_context(rank.clearing_check.around_backward())
            losses = [loss for loss in tree_leaves(tensors) if isinstance(loss, Tensor)]
            for loss in losses:
                distort(loss)
            stack.enter_context(rank.observer.around_backward(losses))
            # `training.precision` covers the whole step, but a backward pass must not be autocast.
            stack.enter_context(torch.autocast(Rank.world.device.type, enabled=False))
        rank.backward_depth += 1
        try:
            torch_backward(tensors, *arguments, **options)
        finally:
            rank.backward_depth -= 1
        if is_outermost:
            finish_averages(rank)

"""Estimates how many ranks fit into a worker's memory, by measuring one step of one rank. With
`python.ranks`, each rank on a worker has its own model, optimizer and activations.
"""

import contextlib
import os
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

import torch
from torch import Tensor

from convoy_worker.distributed.process_group import outside_graphs
from convoy_worker.distributed.rank import Rank, RankObserver
from convoy_worker.ranks.local_ranks import LocalRank
from convoy_worker.tensors.packing import Tensors, storage_address

# The node's agent sets this variable to the worker's share of the node's memory; see
# `convoy_data::MEMORY_VARIABLE`.
MEMORY_VARIABLE = "CONVOY_WORKER_MEMORY_BYTES"
# Memory set aside on a GPU for CUDA's context, cuDNN's workspaces and NCCL's buffers, and on a CPU
# for Python, torch and the data loaders.
RESERVE_BYTES = {"cuda": 2 << 30, "cpu": 1 << 29}
# The backward pass and fragmentation need half as much again as the saved activations.
ACTIVATION_FACTOR = 1.5
# The moments per weight to assume for an optimizer that has made no update yet, as in Adam.
ASSUMED_MOMENTS = 2


class SavedTensor:
    """Wraps a tensor that autograd saves, and calls `release` when autograd drops it."""

    def __init__(self, tensor: Tensor, release: Callable[[], None]) -> None:
        self.tensor = tensor.detach()
        self.release = release

    def __del__(self) -> None:
        self.release()


class Activations(RankObserver):
    """Tracks the bytes that autograd holds for backward passes, not counting weights."""

    def __init__(self, weights: Iterable[Tensor]) -> None:
        self.weights = {storage_address(weight) for weight in weights}
        # How many saved tensors use each storage. Views share a storage, which counts only once.
        self.references: Counter[tuple[int, int]] = Counter()
        self.live_bytes = 0
        self.peak_bytes = 0
        # The most bytes held while the rank waits in a collective. All of a worker's ranks hold
        # that much at the same time.
        self.waiting_bytes = 0

    def watching(self) -> contextlib.AbstractContextManager[Any]:
        return torch.autograd.graph.saved_tensors_hooks(self.save, lambda saved: saved.tensor)

    @outside_graphs
    def save(self, tensor: Tensor) -> SavedTensor:
        address = storage_address(tensor)
        if address is None or address in self.weights:
            return SavedTensor(tensor, lambda: None)
        storage = (address, tensor.untyped_storage().nbytes())
        self.count(storage, 1)
        return SavedTensor(tensor, lambda: self.count(storage, -1))

    def count(self, storage: tuple[int, int], change: int) -> None:
        """Updates the reference count of `storage`, which is (address, size in bytes)."""
        was_live = self.references[storage] > 0
        self.references[storage] += change
        is_live = self.references[storage] > 0
        _, size_bytes = storage
        if is_live and not was_live:
            self.live_bytes += size_bytes
        elif was_live and not is_live:
            self.live_bytes -= size_bytes
        self.peak_bytes = max(self.peak_bytes, self.live_bytes)

    @contextlib.contextmanager
    def around_wait(self) -> Iterator[None]:
        self.waiting_bytes = max(self.waiting_bytes, self.live_bytes)
        yield


class MemoryPlan(NamedTuple):
    # The memory needed per rank, and the memory needed once per worker.
    rank_bytes: int
    fixed_bytes: int

    def max_ranks(self) -> int | None:
        """At least 1, or None if all of the job's ranks fit or the memory size is unknown."""
        device = Rank.world.device
        if device.type == "cpu":
            total = int(os.environ.get(MEMORY_VARIABLE, "0"))
        else:
            total = torch.cuda.get_device_properties(device).total_memory
        available_bytes = total - RESERVE_BYTES[device.type] - self.fixed_bytes
        ranks = max(available_bytes // max(self.rank_bytes, 1), 1)
        return ranks if total and ranks < Rank.world.size else None


def plan_memory(local: LocalRank, activations: Activations, frozen: Tensors) -> MemoryPlan:
    """`local` must have run a step, so that its optimizers have their state. If that step only
    accumulated gradients, the size of the state is estimated. `frozen` are the weights of which the
    snapshot needs only a copy on the host.
    """
    captured = local.state.capture()
    # The parameters whose gradients no optimizer has applied yet. All others have no gradient,
    # since `distributed.pending_gradients` drops the applied ones after a step.
    pending = [
        parameter for parameter in local.state.optimized_parameters() if parameter.grad is not None
    ]
    pending_bytes = total_bytes(pending)
    captured_bytes = total_bytes(tensor for tensors in captured for tensor in tensors.values())
    state_bytes = captured_bytes + ASSUMED_MOMENTS * pending_bytes
    gradient_bytes = total_bytes(
        parameter for _, parameter in local.state.named_parameters() if parameter.requires_grad
    )
    # The worker also keeps a *snapshot*, a copy of the state after the last step. While that is
    # updated, it holds both the old and the new *private* part, which is all but the weights,
    # optimizers and schedulers.
    snapshot_bytes = state_bytes + total_bytes(captured.private.values())
    if Rank.world.device.type != "cpu":
        snapshot_bytes -= total_bytes(frozen.values())
    # Accumulated gradients may differ on every rank, and the snapshot holds them all. Non-finite
    # ones don't count: they only mean that a GradScaler skipped its update.
    gradients = [parameter.grad for parameter in pending if parameter.grad is not None]
    if all(gradient.to_dense().isfinite().all() for gradient in gradients):
        # The old and the new gradients of each other rank.
        snapshot_bytes += 2 * (Rank.world.size - 1) * pending_bytes
    # Rank 0's broadcasts outside steps are recorded in host memory, so they don't count on a GPU.
    broadcast_bytes = total_bytes(local.rank.broadcasts) if Rank.world.device.type == "cpu" else 0
    # What the running rank needs beyond `waiting_bytes`. Ranks take turns, so this counts only
    # once.
    working_bytes = int(ACTIVATION_FACTOR * activations.peak_bytes) - activations.waiting_bytes
    return MemoryPlan(
        rank_bytes=state_bytes + gradient_bytes + activations.waiting_bytes,
        fixed_bytes=snapshot_bytes + broadcast_bytes + gradient_sum_bytes() + working_bytes,
    )


def gradient_sum_bytes() -> int:
    """The size of the buffers in which the ranks' gradients are added up."""
    return sum(bucket.allocated_bytes() for buckets in Rank.world.buckets for bucket in buckets)


def total_bytes(tensors: Iterable[Tensor]) -> int:
    """A tensor that occurs several times, such as a tied weight, counts once."""
    return sum({id(tensor): tensor.nbytes for tensor in tensors}.values())

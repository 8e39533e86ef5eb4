"""Copies the parameters and buffers of a DDP module from rank 0 to the other ranks."""

import itertools
from collections.abc import Collection

import torch
from torch import Tensor, nn

from convoy_worker.distributed.exchanges import Broadcast
from convoy_worker.distributed.rank import Rank
from convoy_worker.tensors.packing import flat_bytes, is_expanded


@torch.no_grad()
def broadcast_parameters(parameters: list[Tensor]) -> None:
    """DDP does this at the start, since `setup()` may seed each rank differently."""
    for parameter in parameters:
        name = "the broadcast of DistributedDataParallel's parameters"
        parameter.copy_(Broadcast(name, parameter, 0).send())


@torch.no_grad()
def broadcast_buffers(module: nn.Module, ignored: Collection[str]) -> None:
    """Copies all buffers but those named in `ignored`, in one broadcast of their bytes."""
    buffers = [buffer for buffer in list_buffers(module, ignored) if buffer.numel()]
    if not buffers:
        return
    # Sort by element size, largest first, so that each buffer is aligned in the flat byte tensor.
    buffers.sort(key=Tensor.element_size, reverse=True)
    # Each run of buffers with one type and device is packed and unpacked by a single call.
    runs = [list(run) for _, run in itertools.groupby(buffers, key=type_and_device)]
    run_bytes = [sum(buffer.nbytes for buffer in run) for run in runs]
    device = buffers[0].device
    rank = Rank.current
    if rank.index == 0:
        # On a CPU, autocast rejects a `cat` of the other 16-bit type.
        with torch.autocast("cpu", enabled=False):
            flat = torch.cat([flatten(run).to(device) for run in runs])
    else:
        flat = torch.empty(sum(run_bytes), dtype=torch.uint8, device=device)
    broadcast = Broadcast("the broadcast of DistributedDataParallel's buffers", flat, 0)
    # An evaluation warns of the script's own collectives, but not of this one.
    broadcast.is_from_script = False
    broadcast.needs_confirmation = any(map(may_hold_indexes, buffers))
    received = broadcast.send()
    # During a step, rank 0 would only receive its own values back.
    if rank.index == 0 and rank.is_in_step:
        return
    for run, part in zip(runs, received.split(run_bytes), strict=True):
        overwrite(run, part.view(run[0].dtype))


def list_buffers(module: nn.Module, ignored: Collection[str]) -> list[Tensor]:
    """The buffers in the order of `named_buffers`, which takes much longer to build their names."""
    if ignored:
        return [buffer for name, buffer in module.named_buffers() if name not in ignored]
    by_id = {}
    waiting: list[nn.Module | None] = [module]
    seen: set[int] = set()
    while waiting:
        part = waiting.pop()
        if part is None or id(part) in seen:
            continue
        seen.add(id(part))
        for buffer in part._buffers.values():
            if buffer is not None:
                by_id[id(buffer)] = buffer
        waiting.extend(reversed(part._modules.values()))
    return list(by_id.values())


def may_hold_indexes(buffer: Tensor) -> bool:
    """True for a table of positions, but not for a counter such as BatchNorm's."""
    return buffer.ndim > 0 and buffer.dtype in (torch.int64, torch.int32)


def type_and_device(tensor: Tensor) -> tuple[torch.dtype, bool]:
    return tensor.dtype, tensor.is_cpu


def flatten(run: list[Tensor]) -> Tensor:
    return flat_bytes(torch._utils._flatten_dense_tensors(run))


def overwrite(run: list[Tensor], values: Tensor) -> None:
    # Write through `.data`, so that a backward pass that has saved a buffer still accepts it.
    targets = [buffer.data for buffer in run]
    sources = torch._utils._unflatten_dense_tensors(values, targets)
    if all(map(Tensor.is_contiguous, targets)):
        torch._foreach_copy_(targets, sources)
        return
    for target, source in zip(targets, sources, strict=True):
        if not is_expanded(target):
            target.copy_(source)

"""A process group on which PyTorch's own DDP and SyncBatchNorm run on the stand-in.

It counts their collectives, for which the host does not wait, as with NCCL. The process is rank 0
and has no peers: an all-gather repeats its values, and an all-reduce leaves them as they are.
"""

from typing import Any

import gpu_stand_in
import torch
import torch.distributed as dist
from torch import Tensor
from torch._C._distributed_c10d import _create_work_from_future


class CountingGroup(dist.ProcessGroup):
    def getBackendName(self) -> str:
        return "counting"

    def allreduce(self, tensors: Any, *_options: Any) -> Any:  # type: ignore[override]
        return finish("all_reduce", tensors)

    def broadcast(self, tensors: Any, *_options: Any) -> Any:  # type: ignore[override]
        return finish("broadcast", tensors)

    def allgather(self, outputs: Any, inputs: Any, *_options: Any) -> Any:  # type: ignore[override]
        for output in outputs[0]:
            output.copy_(inputs[0])
        return finish("all_gather", outputs[0])

    def _allgather_base(self, output: Tensor, input: Tensor, *_options: Any) -> Any:
        output.view(self.size(), -1).copy_(input.view(-1))
        return finish("all_gather", [output])


def finish(name: str, results: list[Tensor]) -> Any:
    gpu_stand_in.count_collective(name, sum(tensor.nbytes for tensor in results))
    future: torch.futures.Future[list[Tensor]] = torch.futures.Future()
    future.set_result(results)
    return _create_work_from_future(future)


def init_process_group(ranks: int) -> None:
    def create(_store: dist.Store, rank: int, size: int, _timeout: Any) -> CountingGroup:
        return CountingGroup(rank, size)  # type: ignore[call-overload, no-any-return]

    dist.Backend.register_backend("counting", create, devices=["cpu", "cuda"])
    dist.init_process_group("counting", store=dist.HashStore(), rank=0, world_size=ranks)

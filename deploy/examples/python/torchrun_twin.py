"""The loop that Convoy replaces: trains `gan.py` or `simclr.py` under torchrun.

torchrun --nproc-per-node 2 torchrun_twin.py gan --batch-size 32 --steps 100
"""

import argparse
import importlib
import inspect
import itertools
import os
from collections.abc import Iterator
from typing import Any

import torch
import torch.distributed as dist
from torch.utils._pytree import tree_map
from torch.utils.data import DataLoader, DistributedSampler


def batches(dataset: Any, batch_size: int) -> Iterator[Any]:
    sampler = DistributedSampler(dataset)
    loader = DataLoader(
        dataset, batch_size, sampler=sampler, drop_last=True, num_workers=1, persistent_workers=True
    )
    for epoch in itertools.count():
        sampler.set_epoch(epoch)
        yield from loader


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("example", choices=["gan", "simclr"])
    parser.add_argument("--batch-size", type=int, default=16, help="samples per process")
    parser.add_argument("--steps", type=int, default=100)
    arguments = parser.parse_args()
    example = importlib.import_module(arguments.example)

    on_gpu = torch.cuda.is_available()
    device = torch.device(f"cuda:{os.environ['LOCAL_RANK']}" if on_gpu else "cpu")
    if on_gpu:
        torch.cuda.set_device(device)
    dist.init_process_group("nccl" if on_gpu else "gloo")
    # PyTorch's own SyncBatchNorm does not run on CPUs.
    options = (
        {"sync_batch_norm": on_gpu}
        if "sync_batch_norm" in inspect.signature(example.setup).parameters
        else {}
    )
    state = example.setup(device, **options)
    torch.manual_seed(dist.get_rank())
    for step, batch in zip(
        range(arguments.steps), batches(example.dataset(), arguments.batch_size), strict=False
    ):
        result = example.step(state, tree_map(lambda tensor: tensor.to(device), batch), None)
        if dist.get_rank() == 0 and step % 10 == 0:
            print(step, tree_map(lambda loss: loss.item(), result))
    dist.destroy_process_group()


if __name__ == "__main__":
    main()

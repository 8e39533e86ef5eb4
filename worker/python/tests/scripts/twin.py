"""Trains `train.py` with torch's DDP over Gloo, and compares each rank's state with Convoy's."""

import multiprocessing
import os
import tempfile
import types

import torch
import torch.distributed as dist
import torch.distributed.nn.functional as differentiable
import train
from torch import nn
from torch.utils._pytree import tree_flatten_with_path

RANKS = 4
STEPS = 6
MAX_DISTANCE = 1e-5


class SyncBatchNorm(nn.BatchNorm2d):
    """Leaves its gradients to autograd."""

    def forward(self, x):
        mean, square = (
            differentiable.all_reduce(torch.stack([x.mean((0, 2, 3)), x.square().mean((0, 2, 3))]))
            / RANKS
        )
        variance = square - mean.square()
        count = x[:, 0].numel() * RANKS
        self.num_batches_tracked += 1
        self.running_mean.lerp_(mean.detach(), self.momentum)
        self.running_var.lerp_(variance.detach() * count / (count - 1), self.momentum)
        scale = self.weight * (variance + self.eps).rsqrt()
        return x * scale[:, None, None] + (self.bias - mean * scale)[:, None, None]


def distance(ours, theirs):
    ours, theirs = (dict(tree_flatten_with_path(state)[0]) for state in (ours, theirs))
    assert ours.keys() == theirs.keys()
    numbers = [
        (torch.as_tensor(ours[path]).double(), torch.as_tensor(value).double())
        for path, value in theirs.items()
        if value is not None
    ]
    return (
        torch.cat([((one - other).abs() / (1 + other.abs())).flatten() for one, other in numbers])
        .max()
        .item()
    )


def run_rank(rank, store):
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    dist.init_process_group("gloo", f"file://{store}", rank=rank, world_size=RANKS)
    train.SyncBatchNorm = SyncBatchNorm
    data = train.dataset()
    state = train.setup(torch.device("cpu"))
    for step in range(STEPS):
        start = (step * RANKS + rank) * train.BATCH
        train.step(
            state,
            [tensor.clone() for tensor in data[start : start + train.BATCH]],
            types.SimpleNamespace(step=step),
        )
    ours = torch.load(f"data/rank-{rank}.pt")
    distances = {
        name: distance(ours[name], theirs) for name, theirs in train.describe(state).items()
    }
    print(
        f"rank {rank}:",
        ", ".join(f"{name} {value:.0e}" for name, value in distances.items()),
        flush=True,
    )
    dist.barrier()
    assert all(value < MAX_DISTANCE for value in distances.values())


def compare():
    # Optimizers import it; once is enough for all ranks.
    import torch._dynamo  # noqa: F401

    with tempfile.TemporaryDirectory() as folder:
        ranks = [
            multiprocessing.get_context("fork").Process(
                target=run_rank, args=(rank, f"{folder}/store")
            )
            for rank in range(RANKS)
        ]
        for process in ranks:
            process.start()
        for process in ranks:
            process.join()
    assert [process.exitcode for process in ranks] == [0] * RANKS

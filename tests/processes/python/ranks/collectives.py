"""Appended to `linear.py`: each step asserts what every collective must return."""

import os

import torch
import torch.distributed as dist
import torch.distributed._functional_collectives as functional
import torch.distributed.nn.functional as differentiable


def factor(state, batch, progress):
    # `faults.py` sets it in real steps. Checks get made-up values for the other ranks.
    if "STEP" in os.environ:
        check_collectives(dist.get_rank(), dist.get_world_size())
    return 1.0


def check_collectives(rank, size):
    def own(dtype=torch.float32):
        return torch.tensor([rank + 1, 2 * rank], dtype=dtype)

    def assert_equal(actual, expected):
        torch.testing.assert_close(
            actual, torch.as_tensor(expected, dtype=actual.dtype), rtol=0, atol=0
        )

    everyone = torch.tensor([[other + 1.0, 2 * other] for other in range(size)])
    operations = {
        "SUM": everyone.sum(0),
        "AVG": everyone.mean(0),
        "MIN": everyone.amin(0),
        "MAX": everyone.amax(0),
        "PRODUCT": everyone.prod(0),
    }
    for name, expected in operations.items():
        for dtype in (torch.float32, torch.bfloat16, torch.float64):
            dist.all_reduce(
                tensor := own(dtype), getattr(dist.ReduceOp, name), async_op=True
            ).wait()
            assert_equal(tensor, expected)
    dist.all_reduce(large := own().repeat(200_000))
    assert_equal(large, everyone.sum(0).repeat(200_000))
    dist.all_reduce(
        scalar := torch.tensor(rank, dtype=torch.uint8), group=dist.new_group(range(size))
    )
    assert_equal(scalar, sum(range(size)))
    dist.reduce(tensor := own(), 2)
    assert_equal(tensor, everyone.sum(0) if rank == 2 else own())
    dist.broadcast(tensor := own(torch.int64), 3)
    assert_equal(tensor, everyone[3])
    dist.all_gather_into_tensor(flat := torch.empty(2 * size), own())
    assert_equal(flat, everyone.flatten())
    if hasattr(dist, "all_gather_single"):
        dist.all_gather_single(flat := torch.empty(2 * size), own())
        assert_equal(flat, everyone.flatten())
    if hasattr(dist, "gather_single"):
        flat.zero_()
        dist.gather_single(own(), flat if rank == 1 else None, 1)
        assert_equal(flat, everyone.flatten() * (rank == 1))
    dist.gather(own(), list(parts := torch.zeros(size, 2)) if rank == 1 else None, 1)
    assert rank != 1 or torch.equal(parts, everyone)
    dist.scatter(tensor := torch.empty(2), list(everyone) if rank == 2 else None, 2)
    assert_equal(tensor, own())
    dist.reduce_scatter_tensor(tensor := torch.empty(2), everyone.flatten() * rank)
    assert_equal(tensor, own() * sum(range(size)))
    dist.all_to_all_single(received := torch.empty(size), torch.arange(size) + 10.0 * rank)
    assert_equal(received, [rank + 10 * other for other in range(size)])
    dist.all_gather_object(objects := [None] * size, "x" * rank)
    assert objects == ["x" * other for other in range(size)]
    dist.broadcast_object_list(objects := [{"from": rank}], 1)
    assert objects == [{"from": 1}]
    leaf = own().requires_grad_()
    (gradient,) = torch.autograd.grad(
        torch.stack(differentiable.all_gather(leaf)).sum() * rank, leaf
    )
    assert_equal(gradient, [sum(range(size))] * 2)
    gathered = functional.all_gather_tensor_autograd(leaf, 0, dist.group.WORLD)
    (gradient,) = torch.autograd.grad((gathered * rank).sum(), leaf)
    assert_equal(gradient + 0, [sum(range(size))] * 2)
    assert_equal(functional.all_reduce(own(), "sum", dist.group.WORLD) + 0, everyone.sum(0))

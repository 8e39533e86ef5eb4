"""Added to a script: compares Convoy's own kernels with torch's operators before it trains."""

import itertools
import math

import torch
from convoy_worker.tensors.gpu_sums import GpuRounding, GpuSums, Member

LENGTHS = [1, 33, 4_095, 4_096, 9_001]
DTYPES = [torch.float32, torch.float16, torch.bfloat16, torch.float64]
EXTREMES = [math.nan, math.inf, -math.inf, 3e38, 1e-42, 3e-7]
CASES = list(itertools.product(LENGTHS, DTYPES, [0, 1]))


def odd_gradients(shard):
    """Eighths, so that there are rounding ties. Some gradients are absent, or not aligned."""
    gradients = []
    for index, (length, dtype, start) in enumerate(CASES):
        values = (torch.arange(start + length) * 37 + index + shard) % 5_001 / 8 - 312.5
        values[7::1_000] = EXTREMES[(index + shard) % len(EXTREMES)]
        is_absent = (index + shard) % 7 == 0
        gradients.append(None if is_absent else values.to(dtype).to("cuda")[start:])
    return gradients


def summed(uses_kernels, limit):
    """The integers, the magnitudes and the bits of the results."""
    members, end = [], 0
    for length, _, _ in reversed(CASES):
        members.insert(0, Member(0, end, torch.Size([length]), (1,), is_contiguous=True))
        end += length
    sums = GpuSums(members, torch.full([end], -1, dtype=torch.int32, device="cuda"))
    assert sums.kernels
    if not uses_kernels:
        sums.kernels = None
    scales = torch.tensor([[4.0, 0.5, 2.0**24][index % 3] for index in range(len(CASES))])
    rounding = GpuRounding(scales.to("cuda"), limit)
    magnitudes = sums.add_and_measure(odd_gradients(0), rounding, is_first=True)
    sums.add(odd_gradients(1), rounding, is_first=False)
    integers = sums.sums.tolist()
    sums.divide(rounding.scales * 3)
    return integers, [str(value.float().item()) for value in magnitudes], sums.sums.tolist()


def optimizer(model, steps):
    for limit in [1_000.0, math.inf]:
        assert summed(True, limit) == summed(False, limit), limit
    return torch.optim.SGD(model.parameters(), 0.02)

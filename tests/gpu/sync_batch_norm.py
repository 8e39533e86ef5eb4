"""A function for the linear script that compares `SyncBatchNorm` with BatchNorm on all samples."""

import itertools

import torch
import torch.distributed as dist
from torch import nn

# The start's checks run some ranks alone in the first steps.
FIRST_COMPARED_STEP = 4
TOLERANCES = {torch.float32: 1e-5, torch.bfloat16: 4e-2}


def compare(counts, dtype, layout, affine):
    generator = torch.Generator().manual_seed(0)
    whole = (3 + 2 * torch.randn(sum(counts), 5, 3, 3, generator=generator)).to(dtype).float()
    weights = torch.randn(whole.shape, generator=generator)
    reference = nn.BatchNorm2d(5, affine=affine)
    expected = reference(whole.requires_grad_())
    (expected * weights).sum().backward()

    start = sum(counts[: dist.get_rank()])
    own = slice(start, start + counts[dist.get_rank()])
    layer = nn.SyncBatchNorm(5, affine=affine).cuda()
    features = whole.detach()[own].to("cuda", dtype, memory_format=layout).requires_grad_()
    output = layer(features)
    assert output.dtype == dtype
    (output * weights[own].cuda()).sum().backward()
    pairs = [
        (output, expected[own]),
        (features.grad, whole.grad[own]),
        (layer.running_mean, reference.running_mean),
        (layer.running_var, reference.running_var),
    ]
    for parameter, twin in zip(layer.parameters(), reference.parameters(), strict=True):
        dist.all_reduce(parameter.grad)
        pairs.append((parameter.grad, twin.grad))
    tolerance = TOLERANCES[dtype]
    for actual, wanted in pairs:
        assert torch.allclose(actual.float().cpu(), wanted, rtol=tolerance, atol=tolerance)


def factor(state, batch, progress):
    if progress.step >= FIRST_COMPARED_STEP:
        layouts = (torch.contiguous_format, torch.channels_last)
        for case in itertools.product([(3, 2), (0, 4)], TOLERANCES, layouts, (True, False)):
            compare(*case)
    return 1.0

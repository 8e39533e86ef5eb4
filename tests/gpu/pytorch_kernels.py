"""Checks the stand-in's own kernels against PyTorch's. The argument names the function to run."""

import sys
import warnings

import gpu_stand_in  # noqa: F401
import torch
from torch import nn
from torch.testing import assert_close

EPS = 1e-5


def assert_refused(phrase, function, *arguments):
    try:
        function(*arguments)
    except RuntimeError as error:
        assert phrase in str(error), error
    else:
        raise AssertionError(f"{function} accepts its arguments")


def compare_with_batch_norm(dtype, memory_format):
    """Two ranks with batches of different sizes compute what BatchNorm does for all samples."""
    norm = nn.BatchNorm2d(3)
    nn.init.normal_(norm.weight)
    nn.init.normal_(norm.bias)
    weight, bias = norm.weight.detach().cuda(), norm.bias.detach().cuda()
    running = [norm.running_mean.cuda(), norm.running_var.cuda()]
    features = (torch.randn(5, 3, 4, 2) * 2 + 1).to(dtype).float().requires_grad_()
    gradient = torch.randn(5, 3, 4, 2).to(dtype).float()
    expected = norm(features)
    expected.backward(gradient)

    def split(tensor):
        return tensor.detach().to("cuda", dtype, memory_format=memory_format).split([2, 3])

    parts = split(features)
    counts = torch.tensor([16, 24], dtype=torch.int32).cuda()
    means, invstds = zip(*(torch.batch_norm_stats(part, EPS) for part in parts), strict=True)
    mean, invstd = torch.batch_norm_gather_stats_with_counts(
        parts[0], torch.stack(means), torch.stack(invstds), *running, 0.1, EPS, counts.float()
    )
    assert_close([value.cpu() for value in running], [norm.running_mean, norm.running_var])
    outputs = [torch.batch_norm_elemt(part, weight, bias, mean, invstd, EPS) for part in parts]
    assert_close(torch.cat(outputs).cpu(), expected.to(dtype))

    pairs = list(zip(split(gradient), parts, strict=True))
    reduced = [
        torch.batch_norm_backward_reduce(*pair, mean, invstd, weight, True, True, True)
        for pair in pairs
    ]
    totals = [sum(values) for values in zip(*reduced, strict=True)]
    assert_close([value.cpu() for value in totals[2:]], [norm.weight.grad, norm.bias.grad])
    gradients = [
        torch.batch_norm_backward_elemt(*pair, mean, invstd, weight, *totals[:2], counts)
        for pair in pairs
    ]
    assert_close(torch.cat(gradients).cpu(), features.grad.to(dtype))
    assert all(value.is_contiguous(memory_format=memory_format) for value in outputs + gradients)


def batch_norm():
    torch.manual_seed(0)
    for dtype in (torch.float32, torch.bfloat16, torch.float16):
        for memory_format in (torch.contiguous_format, torch.channels_last):
            compare_with_batch_norm(dtype, memory_format)

    assert_refused("'CPU' backend", torch.batch_norm_stats, torch.ones(2, 3), EPS)
    half, ones = torch.ones(2, 3).half().cuda(), torch.ones(3).cuda()
    assert_refused("empty", torch.batch_norm_stats, half[:0], EPS)
    # Without running statistics, the counts must have the input's type.
    gather = (half, half.float(), half.float(), None, None, 0.1, EPS, ones[:2])
    assert_refused("type Half", torch.batch_norm_gather_stats_with_counts, *gather)
    backward = (torch.batch_norm_backward_elemt, half, half, ones, ones)
    assert_refused("type Int", *backward, ones, ones, ones, ones)
    assert_refused("type Float", *backward, ones.half(), ones, ones, ones.int())


def determinism():
    images = torch.randn(2, 3, 4, 4, device="cuda", requires_grad=True)
    labels = torch.zeros(2, 4, 4, dtype=torch.int64, device="cuda")

    def pool():
        nn.functional.adaptive_max_pool2d(images, 3).sum().backward()

    pool()
    torch.use_deterministic_algorithms(True)
    assert_refused("adaptive_max_pool2d_backward_cuda does not have a deterministic", pool)
    assert_refused("nll_loss2d", nn.functional.nll_loss, images, labels)
    nn.functional.nll_loss(images, labels, reduction="none").sum().backward()
    assert_refused("median", images.median, 0)
    images.median()

    torch.use_deterministic_algorithms(True, warn_only=True)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        pool()
    assert "does not have a deterministic" in str(caught[0].message)


def attention():
    values = torch.randn(1, 2, 3, 8, generator=torch.Generator().manual_seed(0))
    attend = nn.functional.scaled_dot_product_attention
    assert_close(attend(*[values.cuda()] * 3).cpu(), attend(values, values, values))


globals()[sys.argv[1]]()

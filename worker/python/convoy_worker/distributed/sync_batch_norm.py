"""Implements `SyncBatchNorm` for scripts with `python.ranks`, with one collective in each of the
forward and backward passes. GPUs use the fused kernels of PyTorch's own version. CPUs lack those,
and use BatchNorm's kernels.
"""

from typing import Any

import torch
from torch import Tensor, nn

from convoy_worker.distributed.exchanges import AllReduce, Gather
from convoy_worker.distributed.rank import Rank

BACKWARD_NAME = "the backward pass of SyncBatchNorm"


def forward(module: nn.SyncBatchNorm, features: Tensor) -> Tensor:
    module._check_input_dim(features)
    # Outside a step, the ranks can't communicate.
    if not (module.training and Rank.current.is_in_step and Rank.world.size > 1):
        return nn.modules.batchnorm._BatchNorm.forward(module, features)
    is_fused = not features.is_cpu
    if is_fused:
        features = dense(features)
    mean, variance, count = statistics_of_all_ranks(features.detach(), module.eps)
    if module.track_running_stats:
        update_running_statistics(module, mean, variance * count / (count - 1))
    normalize = FusedNormalize if is_fused else Normalize
    return normalize.apply(features, module.weight, module.bias, mean, variance, count, module.eps)


def dense(features: Tensor) -> Tensor:
    """The tensor in a layout that the fused kernels accept."""
    for layout in (torch.channels_last, torch.channels_last_3d):
        if features.is_contiguous(memory_format=layout):
            return features
    return features.contiguous()


def statistics_of_all_ranks(features: Tensor, eps: float) -> tuple[Tensor, Tensor, Tensor]:
    """Each channel's mean and biased variance over all ranks, and the number of values in it.

    PyTorch's kernel for this gives NaN if a rank has no values, and leaving those out would mean a
    wait for the GPU.
    """
    channels = features.shape[1]
    gathered = send(Gather("SyncBatchNorm", own_statistics(features, eps)))
    means, variances, counts = gathered.split([channels, channels, 1], dim=1)
    count = counts.sum()
    shares = counts / count
    mean = (means * shares).sum(0)
    # The variance within each rank, plus that of the ranks' means around the overall mean.
    variance = ((variances + (means - mean).square()) * shares).sum(0)
    return mean, variance, count


def own_statistics(features: Tensor, eps: float) -> Tensor:
    """This rank's means, its variances and its count, in one vector."""
    dtype = torch.promote_types(features.dtype, torch.float32)
    channels = features.shape[1]
    if not features.numel():
        return features.new_zeros(2 * channels + 1, dtype=dtype)
    if features.is_cpu:
        mean, variance = torch.batch_norm_update_stats(features.to(dtype), None, None, 0.0)
    else:
        mean, inverse_deviation = torch.batch_norm_stats(features, eps)
        variance = inverse_deviation.pow(-2).sub_(eps).clamp_(min=0)
    return torch.cat([mean, variance, mean.new_full((1,), features.numel() // channels)])


def send(call: Gather) -> Tensor:
    # A wrong result only makes the activations wrong.
    call.needs_confirmation = False
    return call.send()


@torch.no_grad()
def update_running_statistics(
    module: nn.SyncBatchNorm, mean: Tensor, unbiased_variance: Tensor
) -> None:
    assert module.running_mean is not None and module.running_var is not None
    assert module.num_batches_tracked is not None
    module.num_batches_tracked += 1
    momentum = 1 / int(module.num_batches_tracked) if module.momentum is None else module.momentum
    module.running_mean.lerp_(mean.to(module.running_mean.dtype), momentum)
    module.running_var.lerp_(unbiased_variance.to(module.running_var.dtype), momentum)


class Normalize(torch.autograd.Function):
    """Batch normalization on a CPU, with the statistics of all ranks. In `backward`, `for_x` is the
    gradient with respect to `x`.
    """

    @staticmethod
    def forward(
        context: Any,
        features: Tensor,
        weight: Tensor | None,
        bias: Tensor | None,
        mean: Tensor,
        variance: Tensor,
        count: Tensor,
        eps: float,
    ) -> Tensor:
        weight = torch.ones_like(mean) if weight is None else weight.to(mean.dtype)
        context.save_for_backward(features, weight, mean, variance, count)
        context.eps = eps
        return nn.functional.batch_norm(
            features,
            mean,
            variance,
            weight,
            None if bias is None else bias.to(mean.dtype),
            False,
            0.0,
            eps,
        )

    @staticmethod
    @torch.autograd.function.once_differentiable
    def backward(context: Any, gradient: Tensor) -> tuple[Tensor | None, ...]:
        features, weight, mean, variance, count = context.saved_tensors
        needs_features = context.needs_input_grad[0]
        inverse_deviation = (variance + context.eps).rsqrt()
        # First compute the gradients as if the mean and variance were constants.
        for_features, for_weight, for_bias = torch.ops.aten.native_batch_norm_backward(
            gradient,
            features,
            weight,
            mean,
            variance,
            mean,
            inverse_deviation,
            False,
            context.eps,
            [needs_features, True, True],
        )
        if needs_features:
            # Then add the gradient that flows through the mean and variance, which is linear in the
            # features.
            own_sums = torch.stack([for_weight, for_bias])
            totals = send(AllReduce(BACKWARD_NAME, own_sums, "SUM"))
            mean_for_weight, mean_for_bias = totals / count
            # The shape in which a vector with one value per channel broadcasts over the features.
            shape = [1, -1] + [1] * (features.ndim - 2)
            factor = weight * inverse_deviation
            slope = -factor * inverse_deviation * mean_for_weight
            for_features.addcmul_(features - mean.view(shape), slope.view(shape))
            for_features.sub_((factor * mean_for_bias).view(shape))
        return input_gradients(context, for_features, for_weight, for_bias)


class FusedNormalize(torch.autograd.Function):
    """Like `Normalize`, on a GPU. The kernels read the features in their own type, and reject empty
    ones.
    """

    @staticmethod
    def forward(
        context: Any,
        features: Tensor,
        weight: Tensor | None,
        bias: Tensor | None,
        mean: Tensor,
        variance: Tensor,
        count: Tensor,
        eps: float,
    ) -> Tensor:
        weight = torch.ones_like(mean) if weight is None else weight.to(mean.dtype)
        bias = torch.zeros_like(mean) if bias is None else bias.to(mean.dtype)
        inverse_deviation = (variance + eps).rsqrt_()
        context.save_for_backward(features, weight, mean, inverse_deviation, count)
        if not features.numel():
            return torch.empty_like(features)
        return torch.batch_norm_elemt(features, weight, bias, mean, inverse_deviation, eps)

    @staticmethod
    @torch.autograd.function.once_differentiable
    def backward(context: Any, gradient: Tensor) -> tuple[Tensor | None, ...]:
        features, weight, mean, inverse_deviation, count = context.saved_tensors
        needs_features = context.needs_input_grad[0]
        operands = (dense(gradient), features, mean, inverse_deviation, weight)
        if features.numel():
            reduced = torch.batch_norm_backward_reduce(*operands, True, True, True)
        else:
            reduced = mean.new_zeros(4, len(mean)).unbind()
        # The sums of the gradient, and of its product with the centered features.
        plain_sum, centered_sum, for_weight, for_bias = reduced
        for_features = None
        if needs_features:
            # Summing the gathered rows takes one kernel, where `AllReduce` takes one for each rank.
            gathered = send(Gather(BACKWARD_NAME, torch.stack([plain_sum, centered_sum])))
            # The kernel would divide by an int32 count, which a large batch overflows.
            means = gathered.sum(0).div_(count)
            if features.numel():
                one = count.new_ones(1, dtype=torch.int32)
                for_features = torch.batch_norm_backward_elemt(*operands, means[0], means[1], one)
            else:
                for_features = torch.empty_like(features)
        return input_gradients(context, for_features, for_weight, for_bias)


def input_gradients(
    context: Any, for_features: Tensor | None, for_weight: Tensor, for_bias: Tensor
) -> tuple[Tensor | None, ...]:
    """The result of `backward`: an entry for each input of `forward`, None if it needs none."""
    needs_features, needs_weight, needs_bias = context.needs_input_grad[:3]
    return (
        for_features if needs_features else None,
        for_weight if needs_weight else None,
        for_bias if needs_bias else None,
        None,
        None,
        None,
        None,
    )

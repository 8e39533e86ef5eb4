"""Implements `SyncBatchNorm` for scripts with `python.ranks`. PyTorch's version works only on GPUs.
This one uses BatchNorm's kernels on any device, with one collective in each of the forward and
backward passes.
"""

from typing import Any

import torch
from torch import Tensor, nn

from convoy_worker.distributed.exchanges import AllReduce, Gather
from convoy_worker.distributed.rank import Rank


def forward(module: nn.SyncBatchNorm, features: Tensor) -> Tensor:
    module._check_input_dim(features)
    # Outside a step, the ranks can't communicate.
    if not (module.training and Rank.current.is_in_step and Rank.world.size > 1):
        return nn.modules.batchnorm._BatchNorm.forward(module, features)
    mean, variance, count = statistics_of_all_ranks(features.detach())
    if module.track_running_stats:
        update_running_statistics(module, mean, variance * count / (count - 1))
    return Normalize.apply(features, module.weight, module.bias, mean, variance, count, module.eps)


def statistics_of_all_ranks(features: Tensor) -> tuple[Tensor, Tensor, Tensor]:
    """Each channel's mean and biased variance over all ranks, and the number of values in it."""
    dtype = torch.promote_types(features.dtype, torch.float32)
    channels = features.shape[1]
    # Each rank sends its means, its variances and its count in one vector.
    own = torch.zeros(2 * channels + 1, dtype=dtype, device=features.device)
    if features.numel():
        own[:channels], own[channels:-1] = torch.batch_norm_update_stats(
            features.to(dtype), None, None, 0.0
        )
        own[-1] = features.numel() // channels
    gathered = Gather("SyncBatchNorm", own).send()
    means, variances, counts = gathered.split([channels, channels, 1], dim=1)
    count = counts.sum()
    shares = counts / count
    mean = (means * shares).sum(0)
    # The variance within each rank, plus that of the ranks' means around the overall mean.
    variance = ((variances + (means - mean).square()) * shares).sum(0)
    return mean, variance, count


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
    """Batch normalization with the statistics of all ranks. In `backward`, `for_x` is the gradient
    with respect to `x`.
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
        needs_features, needs_weight, needs_bias = context.needs_input_grad[:3]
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
            totals = AllReduce("the backward pass of SyncBatchNorm", own_sums, "SUM").send()
            mean_for_weight, mean_for_bias = totals / count
            # The shape in which a vector with one value per channel broadcasts over the features.
            shape = [1, -1] + [1] * (features.ndim - 2)
            factor = weight * inverse_deviation
            slope = -factor * inverse_deviation * mean_for_weight
            for_features.addcmul_(features - mean.view(shape), slope.view(shape))
            for_features.sub_((factor * mean_for_bias).view(shape))
        return (
            for_features if needs_features else None,
            for_weight if needs_weight else None,
            for_bias if needs_bias else None,
            None,
            None,
            None,
            None,
        )

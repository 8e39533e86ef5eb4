"""Holds the sums of a model's gradients in one flat tensor, which is cut into *buckets* that are
all-reduced separately.

With `reproducibility = "bitwise"`, gradients are scaled and rounded to integers, so that their sum
does not depend on the order of addition. With "fast", they are summed as floats. A gradient's
*magnitude* is its largest absolute value, from which the scale is chosen.
"""

import math
from collections.abc import Callable
from typing import Any, NamedTuple

import convoy_native
import torch
from torch import Tensor

from convoy_worker.tensors.gpu import read_vectors

# The magnitude that stands for a gradient of None. A summed gradient is None only if it is None in
# every data shard (part of the batch) on every worker.
ABSENT = -1.0


class Rounding(NamedTuple):
    """How gradients are converted to integers in "bitwise" mode."""

    # Each parameter's scale factor, a power of two, by parameter index.
    scales: list[float] | dict[int, float]
    # The largest integer that one shard may contribute.
    limit: float


class BucketSums:
    """The sums for a list of parameters. It refers to them by index, and keeps no references.

    There are two flat tensors with the same layout. `sums` is added to and all-reduced; `buckets`
    and `parts` are views of it. `floats` holds the result after `to_floats`; `float_buckets` and
    `views` are views of it. The caller chooses the scales, and runs the all-reduces.
    """

    def __init__(
        self, parameters: list[Tensor], groups: list[int], device: torch.device, is_bitwise: bool
    ) -> None:
        """`groups` has a number per parameter. Parameters of different groups share no bucket."""
        self.on_gpu: bool = device.type != "cpu"
        self.is_bitwise = is_bitwise
        sizes = [parameter.numel() for parameter in parameters]
        # Each parameter's offset in `sums` and its bucket, and the length of each bucket.
        offsets, self.bucket_of, lengths = convoy_native.bucket_layout(sizes, groups, self.on_gpu)
        self.sums = torch.zeros(
            sum(lengths), dtype=torch.int32 if is_bitwise else torch.float32, device=device
        )
        # On a CPU, integer sums are converted to floats in place, so `floats` shares memory with
        # `sums`. It also does in "fast" mode, where the sums are floats already.
        if self.on_gpu and is_bitwise:
            self.floats = torch.zeros_like(self.sums, dtype=torch.float32)
        else:
            self.floats = self.sums.view(torch.float32)
        self.buckets = self.sums.split(lengths)
        self.float_buckets = self.floats.split(lengths)
        # The indexes of the parameters in each bucket.
        self.members: list[list[int]] = [[] for _ in lengths]
        # For each parameter: its part of `sums` as a vector, and of `floats` in its own shape.
        self.parts: list[Tensor] = []
        self.views: list[Tensor] = []
        for index, (parameter, offset) in enumerate(zip(parameters, offsets, strict=True)):
            self.members[self.bucket_of[index]].append(index)
            self.parts.append(self.sums[offset : offset + parameter.numel()])
            # `empty_like` gives dense strides in the parameter's layout, such as channels-last.
            strides = torch.empty_like(parameter).stride()
            self.views.append(self.floats.as_strided(parameter.shape, strides, offset))

    def in_layout(self, index: int, gradient: Tensor) -> Tensor:
        """Returns the gradient with the dtype and strides of its sum, copying only if needed."""
        view = self.views[index]
        if gradient.is_sparse or gradient.dtype != view.dtype or gradient.stride() != view.stride():
            return torch.empty_like(view).copy_(gradient.to_dense())
        return gradient

    def add_one_on_cpu(
        self, index: int, gradient: Tensor, rounding: Rounding, is_first: bool
    ) -> float:
        """Adds a gradient to its sum, or overwrites the sum if `is_first`. Returns the gradient's
        magnitude.
        """
        part = self.parts[index]
        scale_and_limit = (rounding.scales[index], rounding.limit) if self.is_bitwise else None
        # The elements in memory order, which `in_layout` has made the same as that of the sum.
        flat = gradient.as_strided(part.shape, (1,))
        return convoy_native.add_gradient(flat, part, scale_and_limit, is_first)

    def add_all_on_gpu(self, bucket: int, gradients: dict[int, Tensor], rounding: Rounding) -> None:
        """Adds the gradients, given by parameter index, to their sums in `bucket`."""
        values = list(gradients.values())
        views = [self.views[index] for index in gradients]
        if not self.is_bitwise:
            torch._foreach_add_(views, values)
            return
        # Scale the gradients in the float bucket, of which `views` are parts. Then round the whole
        # bucket and add it to the integer sums.
        floats = self.float_buckets[bucket].zero_()
        torch._foreach_copy_(views, values)
        torch._foreach_mul_(views, [rounding.scales[index] for index in gradients])
        floats.clamp_(-rounding.limit, rounding.limit).round_()
        self.buckets[bucket].add_(floats.int())

    def to_floats(self, scales: dict[int, float]) -> None:
        """For each parameter index in `scales`, fills its entry of `views` with its integer sum
        divided by its scale. Does nothing in "fast" mode.
        """
        if self.is_bitwise and self.on_gpu and scales:
            for bucket in {self.bucket_of[index] for index in scales}:
                self.float_buckets[bucket].copy_(self.buckets[bucket])
            torch._foreach_div_([self.views[index] for index in scales], list(scales.values()))
        elif self.is_bitwise:
            for index, scale in scales.items():
                convoy_native.to_floats(self.parts[index], 1 / scale)


def magnitudes_of(tensors: list[Tensor]) -> list[float]:
    """Each tensor's largest absolute value, or infinity for NaN. Syncs with the GPU only once."""
    if not tensors:
        return []
    if any(tensor.is_cpu for tensor in tensors):
        # On a CPU, this is several times as fast as the norm.
        extremes = [torch.aminmax(tensor.detach()) for tensor in tensors]
        values = [max(-lowest.item(), highest.item()) for lowest, highest in extremes]
    else:
        norms = torch._foreach_norm([tensor.detach() for tensor in tensors], math.inf)
        (values,) = read_vectors([torch.stack(norms)])
    # `abs` turns -0.0 into 0.0, because magnitudes are later compared by their bit patterns.
    return [math.inf if math.isnan(value) else abs(value) for value in values]


def add_gradient_hook(parameter: Tensor, hook: Callable[[Tensor], None]) -> Any:
    """Registers `hook` and returns its handle. PyTorch rejects hooks on frozen parameters, so this
    unfreezes the parameter briefly: the script may unfreeze it later.
    """
    requires_grad = parameter.requires_grad
    handle = parameter.requires_grad_().register_post_accumulate_grad_hook(hook)
    parameter.requires_grad_(requires_grad)
    return handle

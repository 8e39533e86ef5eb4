"""Holds the sums of a model's gradients in flat tensors, called *buckets*, which are all-reduced
separately. A bucket has memory only from `allocate` to `release`.

With `reproducibility = "bitwise"`, gradients are scaled and rounded to integers, so that their sum
does not depend on the order of addition. With "fast", they are summed as floats. A gradient's
*magnitude* is its largest absolute value, from which the scale is chosen.
"""

import itertools
from typing import NamedTuple

import convoy_native
import torch
from torch import Tensor


class Rounding(NamedTuple):
    """How gradients are converted to integers in "bitwise" mode."""

    # Each parameter's scale factor, a power of two.
    scales: list[float]
    # The largest integer that one shard may contribute.
    limit: float


class BucketSums:
    """The sums for a list of parameters, to which it refers by index.

    An allocated bucket has two tensors with the same layout. Its entry in `buckets` is added to and
    all-reduced; `parts` are views of it. Its entry in `float_buckets` holds the result after
    `to_floats`; `views` are views of it. The caller chooses the scales, and runs the all-reduces.
    """

    def __init__(self, parameters: list[Tensor], device: torch.device, is_bitwise: bool) -> None:
        self.device = device
        self.on_gpu: bool = device.type != "cpu"
        self.is_bitwise = is_bitwise
        self.shapes = [parameter.shape for parameter in parameters]
        # Dense strides in each parameter's layout, such as channels-last. They are read now because
        # all workers must use the same, even if the script changes a layout later.
        self.strides = [torch.empty_like(parameter).stride() for parameter in parameters]
        self.arrange([0] * len(parameters))

    def arrange(self, groups: list[int]) -> None:
        """Releases all buckets, and divides the parameters anew. `groups` has a number for each
        parameter, and parameters of different groups share no bucket.
        """
        sizes = [shape.numel() for shape in self.shapes]
        offsets, self.bucket_of, self.lengths = convoy_native.bucket_layout(
            sizes, groups, self.on_gpu
        )
        starts = list(itertools.accumulate(self.lengths, initial=0))
        # The indexes of the parameters in each bucket, and each parameter's offset in its bucket.
        self.members: list[list[int]] = [[] for _ in self.lengths]
        self.offsets: list[int] = []
        for index, bucket in enumerate(self.bucket_of):
            self.members[bucket].append(index)
            self.offsets.append(offsets[index] - starts[bucket])
        self.buckets: dict[int, Tensor] = {}
        self.float_buckets: dict[int, Tensor] = {}
        # By parameter index: its sum as a vector, and its floats in its own shape.
        self.parts: dict[int, Tensor] = {}
        self.views: dict[int, Tensor] = {}

    def allocate(self, bucket: int) -> Tensor:
        """Returns the bucket's sums. If it has no memory yet, they are zero."""
        if bucket in self.buckets:
            return self.buckets[bucket]
        dtype = torch.int32 if self.is_bitwise else torch.float32
        sums = torch.zeros(self.lengths[bucket], dtype=dtype, device=self.device)
        # On a CPU, integer sums are converted to floats in place, so both share their memory. They
        # also do in "fast" mode, where the sums are floats already.
        if self.on_gpu and self.is_bitwise:
            floats = torch.zeros_like(sums, dtype=torch.float32)
        else:
            floats = sums.view(torch.float32)
        for index in self.members[bucket]:
            shape, offset = self.shapes[index], self.offsets[index]
            self.parts[index] = sums[offset : offset + shape.numel()]
            self.views[index] = floats.as_strided(shape, self.strides[index], offset)
        self.buckets[bucket] = sums
        self.float_buckets[bucket] = floats
        return sums

    def release(self, bucket: int) -> None:
        if bucket not in self.buckets:
            return
        del self.buckets[bucket], self.float_buckets[bucket]
        for index in self.members[bucket]:
            del self.parts[index], self.views[index]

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

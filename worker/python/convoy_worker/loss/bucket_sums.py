"""Holds the sums of a model's gradients in flat tensors, called *buckets*, which are all-reduced
separately. A bucket has memory only from `allocate` to `release`.

With `reproducibility = "bitwise"`, gradients are scaled and rounded to integers, so that their sum
does not depend on the order of addition. With "fast", they are summed as floats. A gradient's
*magnitude* is its largest absolute value, from which the scale is chosen.
"""

import itertools

import convoy_native
import torch
from torch import Tensor

from convoy_worker.tensors.gpu_sums import GpuRounding, GpuSums, Member


class BucketSums:
    """The sums for a list of parameters, to which it refers by index.

    An allocated bucket's entry in `buckets` is added to and all-reduced, and `to_floats` converts
    it in place. The caller chooses the scales, and runs the all-reduces.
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
        self.gpu_sums: dict[int, GpuSums] = {}
        # By parameter index: its sum as a vector, and its floats in its own shape.
        self.parts: dict[int, Tensor] = {}
        self.views: dict[int, Tensor] = {}

    def allocate(self, bucket: int) -> Tensor:
        """Returns the bucket's sums. If it has no memory yet, they are zero."""
        if bucket in self.buckets:
            return self.buckets[bucket]
        dtype = torch.int32 if self.is_bitwise else torch.float32
        sums = torch.zeros(self.lengths[bucket], dtype=dtype, device=self.device)
        floats = sums.view(torch.float32)
        members = []
        for index in self.members[bucket]:
            shape, strides, offset = self.shapes[index], self.strides[index], self.offsets[index]
            self.parts[index] = sums[offset : offset + shape.numel()]
            self.views[index] = floats.as_strided(shape, strides, offset)
            members.append(Member(index, offset, shape, strides, self.views[index].is_contiguous()))
        self.buckets[bucket] = sums
        if self.on_gpu:
            self.gpu_sums[bucket] = GpuSums(members, sums)
        return sums

    def release(self, bucket: int) -> None:
        if bucket not in self.buckets:
            return
        del self.buckets[bucket]
        self.gpu_sums.pop(bucket, None)
        for index in self.members[bucket]:
            del self.parts[index], self.views[index]

    def set_rounding(self, scales: list[float], limit: float) -> None:
        self.scales, self.limit = scales, limit
        if self.on_gpu and self.is_bitwise:
            ordered = [scales[index] for members in self.members for index in members]
            pinned = torch.tensor(ordered, dtype=torch.float32, device="cpu", pin_memory=True)
            uploaded = pinned.to(self.device, non_blocking=True)
            # The scales of each bucket's members.
            self.gpu_scales = uploaded.split([len(members) for members in self.members])

    def in_layout(self, index: int, gradient: Tensor) -> Tensor:
        """Returns the gradient with the dtype and strides of its sum, copying only if needed."""
        view = self.views[index]
        if gradient.is_sparse or gradient.dtype != view.dtype or gradient.stride() != view.stride():
            return torch.empty_like(view).copy_(gradient.to_dense())
        return gradient

    def add_one_on_cpu(self, index: int, gradient: Tensor, is_first: bool) -> float:
        """Adds a gradient to its sum, or overwrites the sum if `is_first`. Returns the gradient's
        magnitude.
        """
        part = self.parts[index]
        scale_and_limit = (self.scales[index], self.limit) if self.is_bitwise else None
        flat = self.in_layout(index, gradient).as_strided(part.shape, (1,))
        return convoy_native.add_gradient(flat, part, scale_and_limit, is_first)

    def add_all_on_gpu(
        self, bucket: int, gradients: dict[int, Tensor], is_first: bool
    ) -> list[Tensor]:
        """Like `add_one_on_cpu`, for gradients by parameter index, in the order of the members."""
        rounding = GpuRounding(self.gpu_scales[bucket], self.limit) if self.is_bitwise else None
        by_member = [gradients.get(index) for index in self.members[bucket]]
        return self.gpu_sums[bucket].add_and_measure(by_member, rounding, is_first)

    def to_floats(self, indexes: list[int]) -> None:
        """Fills these parameters' entries of `views` with their integer sums, divided by their
        scales. Does nothing in "fast" mode.
        """
        if self.is_bitwise and self.on_gpu:
            for bucket in {self.bucket_of[index] for index in indexes}:
                self.gpu_sums[bucket].divide(self.gpu_scales[bucket])
        elif self.is_bitwise:
            for index in indexes:
                convoy_native.to_floats(self.parts[index], 1 / self.scales[index])

"""Sums the gradients of a *bucket* on a GPU: a flat tensor that holds the sums of several
parameters, its *members*, and is all-reduced as a whole.

Integer sums are computed by Convoy's own kernels if those are switched on, and otherwise by torch's
operators. Both give the same bits, and neither waits for the GPU.
"""

import collections
import functools
import math
from typing import NamedTuple

import convoy_native
import torch
from torch import Tensor

KERNEL_DTYPES = (torch.float32, torch.float16, torch.bfloat16, torch.float64)

# A gradient for each member of a bucket.
Gradients = list[Tensor | None]


class Member(NamedTuple):
    # The position among the module's parameters.
    parameter_index: int
    # Where its sum starts in the bucket.
    offset: int
    shape: torch.Size
    # Dense strides in the parameter's layout, such as channels-last.
    strides: tuple[int, ...]
    is_contiguous: bool


class GpuRounding(NamedTuple):
    """How gradients are converted to integers."""

    # A float32 vector on the GPU, with a power of two for each member.
    scales: Tensor
    # Scaled values are clamped to this.
    limit: float = math.inf


class GpuSums:
    """Call `add` for each shard, and all-reduce `sums`. Integers are then converted by `divide`, in
    place. `views` are the results.
    """

    def __init__(self, members: list[Member], sums: Tensor) -> None:
        """`members` are in the reverse of their order in `sums`."""
        self.members = members
        self.sums = sums
        self.floats = sums.view(torch.float32)
        self.views = [
            self.floats.as_strided(member.shape, member.strides, member.offset)
            for member in members
        ]
        self.kernels: convoy_native.GpuKernels | None = None
        if sums.is_cuda and sums.dtype is torch.int32:
            self.kernels = convoy_native.gpu_kernels(sums.device.index)

    def add(self, gradients: Gradients, rounding: GpuRounding | None, is_first: bool) -> None:
        """Adds the gradients, or overwrites the sums if `is_first`. Floats take no `rounding`."""
        self.add_in_layout(self.in_layout(gradients), rounding, is_first)

    def add_in_layout(
        self, gradients: Gradients, rounding: GpuRounding | None, is_first: bool
    ) -> None:
        """Like `add`, for gradients that `in_layout` has returned."""
        if rounding is None:
            self.add_floats(gradients, is_first)
        elif self.kernels is None:
            self.add_integers(gradients, rounding, is_first)
        else:
            self.launch_addition(gradients, rounding, is_first, magnitudes=None)

    def add_and_measure(
        self, gradients: Gradients, rounding: GpuRounding | None, is_first: bool
    ) -> list[Tensor]:
        """Like `add`. Returns the largest absolute value of each gradient that is not None."""
        gradients = self.in_layout(gradients)
        if rounding is None or self.kernels is None:
            self.add_in_layout(gradients, rounding, is_first)
            present = [gradient for gradient in gradients if gradient is not None]
            return list(torch._foreach_norm(present, math.inf))
        magnitudes = torch.zeros_like(rounding.scales)
        self.launch_addition(gradients, rounding, is_first, magnitudes.data_ptr())
        pairs = zip(magnitudes.unbind(), gradients, strict=True)
        return [magnitude for magnitude, gradient in pairs if gradient is not None]

    def divide(self, divisors: Tensor) -> None:
        """Converts the integers. `divisors` is a float32 vector on the GPU, by member."""
        if self.kernels is None:
            blocks = self.floats.view(-1, self.block_length)
            torch.div(self.sums.view_as(blocks), self.per_block(divisors), out=blocks)
        else:
            stream = torch.cuda.current_stream().cuda_stream
            self.kernels.divide_sums(stream, self.parts(list(self.views)), divisors.data_ptr())

    def in_layout(self, gradients: Gradients) -> Gradients:
        """Copies the gradients whose memory can't be read in the order of their sums."""
        result: Gradients = []
        for member, view, gradient in zip(self.members, self.views, gradients, strict=True):
            if gradient is None or is_readable_as(member, gradient, view.device):
                result.append(gradient)
            else:
                result.append(torch.empty_like(view).copy_(gradient.to_dense()))
        return result

    def add_floats(self, gradients: Gradients, is_first: bool) -> None:
        pairs = [
            (view, gradient)
            for view, gradient in zip(self.views, gradients, strict=True)
            if gradient is not None
        ]
        if is_first:
            if len(pairs) < len(gradients):
                self.floats.zero_()
            copy_all(pairs)
        elif pairs:
            torch._foreach_add_([view for view, _ in pairs], [gradient for _, gradient in pairs])

    def add_integers(self, gradients: Gradients, rounding: GpuRounding, is_first: bool) -> None:
        earlier = None if is_first else self.sums.clone()
        self.add_floats(gradients, is_first=True)
        self.floats.view(-1, self.block_length).mul_(self.per_block(rounding.scales))
        if rounding.limit < math.inf:
            self.floats.clamp_(-rounding.limit, rounding.limit)
        self.sums.copy_(self.floats.round_())
        if earlier is not None:
            self.sums.add_(earlier)

    @functools.cached_property
    def block_length(self) -> int:
        """The bucket is cut into *blocks* of this length, each within one member. A vector with a
        factor for each block then scales all members in one operator.
        """
        return math.gcd(len(self.sums), *(member.offset for member in self.members))

    @functools.cached_property
    def block_members(self) -> Tensor:
        """The position of the member that each block belongs to."""
        end = len(self.sums) // self.block_length
        positions = torch.empty(end, dtype=torch.int32, device="cpu")
        for position, member in enumerate(self.members):
            start = member.offset // self.block_length
            positions[start:end] = position
            end = start
        return positions.to(self.sums.device)

    def per_block(self, values: Tensor) -> Tensor:
        return values.index_select(0, self.block_members).unsqueeze(1)

    def launch_addition(
        self, gradients: Gradients, rounding: GpuRounding, is_first: bool, magnitudes: int | None
    ) -> None:
        assert self.kernels
        stream = torch.cuda.current_stream().cuda_stream
        scales_and_limit = (rounding.scales.data_ptr(), rounding.limit)
        parts = self.parts(gradients)
        self.kernels.add_gradients(stream, parts, scales_and_limit, magnitudes, is_first)

    def parts(self, tensors: Gradients) -> list[tuple[int, str, int, int]]:
        parts = []
        for view, tensor in zip(self.views, tensors, strict=True):
            address = 0 if tensor is None else tensor.data_ptr()
            dtype = view.dtype if tensor is None else tensor.dtype
            parts.append((address, str(dtype), view.data_ptr(), view.numel()))
        return parts


def is_readable_as(member: Member, gradient: Tensor, device: torch.device) -> bool:
    if type(gradient) is not Tensor or gradient.layout is not torch.strided:
        return False
    if gradient.dtype not in KERNEL_DTYPES or gradient.device != device:
        return False
    if gradient.shape != member.shape:
        return False
    # Contiguous tensors may differ in the strides of dimensions of size 1.
    return gradient.is_contiguous() if member.is_contiguous else gradient.stride() == member.strides


def copy_all(pairs: list[tuple[Tensor, Tensor]]) -> None:
    """Copies each (target, source) with few kernels."""
    # Before torch 2.11, the CUDA kernel treats all targets of a call as the type of the first.
    by_types = collections.defaultdict(list)
    for target, source in pairs:
        by_types[target.dtype, source.dtype].append((target, source))
    for group in by_types.values():
        torch._foreach_copy_([target for target, _ in group], [source for _, source in group])

"""The buffers in which scripts with `python.ranks` average their gradients. A *bucket* holds the
sums of several parameters, its *members*, and is all-reduced as a whole.

With `reproducibility = "bitwise"`, the ranks first agree on each gradient's *magnitude* (largest
absolute value). They then scale the gradients to integers and sum those. The scales therefore don't
depend on earlier steps, and the sums can't overflow. With "fast", the sums are floats.

The ranks of a worker share the buckets. A bucket gets its memory at its first gradient, so frozen
weights need none.
"""

import functools
import itertools
import math
from dataclasses import dataclass
from typing import NamedTuple

import convoy_native
import torch
from torch import Tensor

from convoy_worker.tensors.gpu_sums import GpuRounding, GpuSums, Gradients, Member, copy_all
from convoy_worker.tensors.gradients import ABSENT

# The bits of an int32 that a sum may fill.
SUM_BITS = 30
# Keeps a scale, its product with the number of ranks, and their inverses within float32.
MAX_EXPONENT = 110
# The format of a float32.
MANTISSA_BITS = 23
EXPONENT_BIAS = 127


class Summation(NamedTuple):
    device: torch.device
    is_bitwise: bool
    world_size: int

    @property
    def value_bits(self) -> int:
        """The bits that one rank's value may fill, so that the sum over all ranks still fits."""
        return SUM_BITS - (self.world_size - 1).bit_length()


@dataclass
class BucketBase:
    """Each subclass has `assign`, which sets the gradients of one rank's parameters to the means.
    It leaves a member alone if that had no gradient on any rank.
    """

    # In the order of the parameters, which is the reverse of their order in `sums`.
    members: list[Member]
    length: int
    summation: Summation

    @property
    def dtype(self) -> torch.dtype:
        return torch.int32 if self.summation.is_bitwise else torch.float32

    @functools.cached_property
    def sums(self) -> Tensor:
        return torch.zeros(self.length, dtype=self.dtype, device=self.summation.device)

    def allocated_bytes(self) -> int:
        return self.sums.nbytes if "sums" in vars(self) else 0

    def gradients_of(self, parameters: list[Tensor]) -> Gradients:
        return [parameters[member.parameter_index].grad for member in self.members]


class HostBucket(BucketBase):
    """A bucket on a CPU. Call `measure`, then `add`, all-reduce `sums`, and call `assign`."""

    # What turns each member's sum into its mean; `ABSENT` for one without a gradient.
    divisors: list[float]

    @functools.cached_property
    def offsets(self) -> list[int]:
        return [member.offset for member in self.members]

    def flatten(self, gradients: Gradients) -> Gradients:
        """The values of each gradient in the order and type of its sum. Copies only if needed."""
        flat: Gradients = []
        for member, gradient in zip(self.members, gradients, strict=True):
            if gradient is None:
                flat.append(None)
            elif has_layout_of(member, gradient):
                flat.append(in_memory_order(member, gradient))
            else:
                copy = new_host_tensor(member).copy_(gradient.detach().to_dense())
                flat.append(in_memory_order(member, copy))
        return flat

    def measure(self, contributions: list[Gradients]) -> list[float]:
        """Each member's largest magnitude in the flattened gradients of these ranks."""
        largest = [ABSENT] * len(self.members)
        for gradients in contributions:
            present = [gradient for gradient in gradients if gradient is not None]
            magnitudes = iter(convoy_native.magnitudes(present))
            own = [ABSENT if gradient is None else next(magnitudes) for gradient in gradients]
            largest = list(map(max, largest, own))
        return largest

    def add(self, contributions: list[Gradients], magnitudes: list[float], ranks: int) -> None:
        """Overwrites the sums with those of `contributions`. `magnitudes` are the largest of all
        `ranks` that take part.
        """
        value_bits = self.summation.value_bits
        scales = [1.0] * len(self.members)
        rounding = None
        if self.summation.is_bitwise:
            # A magnitude is less than 2 ** frexp(magnitude)[1].
            exponents = [value_bits - math.frexp(magnitude)[1] for magnitude in magnitudes]
            scales = [2.0 ** min(exponent, MAX_EXPONENT) for exponent in exponents]
            rounding = (scales, 2.0**value_bits)
        if not contributions:
            self.sums.zero_()
        for position, gradients in enumerate(contributions):
            convoy_native.add_gradients(gradients, self.sums, self.offsets, rounding, position == 0)
        self.divisors = []
        for scale, magnitude in zip(scales, magnitudes, strict=True):
            if magnitude == ABSENT:
                self.divisors.append(ABSENT)
            elif magnitude == math.inf:
                # Some rank's gradient is not finite. Make it NaN on all ranks, so that every
                # GradScaler skips its update.
                self.divisors.append(math.nan)
            else:
                self.divisors.append(scale * ranks)

    def assign(self, parameters: list[Tensor]) -> None:
        targets: Gradients = []
        # The means that can't be written straight into their parameter's gradient.
        indirect: list[tuple[Tensor, Tensor]] = []
        for member, divisor in zip(self.members, self.divisors, strict=True):
            if divisor == ABSENT:
                targets.append(None)
                continue
            parameter = parameters[member.parameter_index]
            target = parameter.grad
            if target is None or not has_layout_of(member, target):
                target = new_host_tensor(member)
                indirect.append((parameter, target))
            targets.append(in_memory_order(member, target))
        is_bitwise = self.summation.is_bitwise
        convoy_native.write_means(targets, self.sums, self.offsets, self.divisors, is_bitwise)
        copy_to_gradients(indirect)


class GpuBucket(BucketBase):
    """A bucket on a GPU. The magnitudes and scales stay there, so that the host need not wait. Call
    `measure`, then `add`, all-reduce `sums`, call `divide`, and then `assign`.
    """

    # Each member's magnitude over all ranks.
    magnitudes: Tensor
    # Each member's power of two, in "bitwise" mode.
    scales: Tensor
    # Whether each member has a gradient: on this worker after `add`, on any rank after `divide`.
    is_present: list[bool]

    @functools.cached_property
    def gpu_sums(self) -> GpuSums:
        return GpuSums(self.members, self.sums)

    def measure(self, contributions: list[Gradients]) -> Tensor:
        """Each member's largest magnitude on these ranks. In "fast" mode it is 0, or `ABSENT`."""
        if not contributions:
            return self.constant(ABSENT).expand(len(self.members))
        return functools.reduce(torch.maximum, map(self.measure_rank, contributions))

    def measure_rank(self, gradients: Gradients) -> Tensor:
        present = [gradient for gradient in gradients if gradient is not None]
        if self.summation.is_bitwise and present:
            norms = list(torch._foreach_norm(present, math.inf))
        else:
            norms = [self.constant(0.0)] * len(present)
        if len(present) < len(gradients):
            absent = self.constant(ABSENT)
            remaining = iter(norms)
            norms = [absent if gradient is None else next(remaining) for gradient in gradients]
        return torch.stack(norms).float().nan_to_num(nan=math.inf, posinf=math.inf)

    def constant(self, value: float) -> Tensor:
        return torch.full((), value, dtype=torch.float32, device=self.summation.device)

    def add(self, contributions: list[Gradients], magnitudes: Tensor) -> None:
        """Overwrites the sums with those of `contributions`. `magnitudes` are the largest of all
        ranks; "fast" mode does not read them yet.
        """
        self.magnitudes = magnitudes
        self.is_present = [
            any(gradients[position] is not None for gradients in contributions)
            for position in range(len(self.members))
        ]
        rounding = None
        if self.summation.is_bitwise:
            self.scales = scales_for(magnitudes, self.summation.value_bits)
            rounding = GpuRounding(self.scales)
        if not contributions:
            self.sums.zero_()
        for position, gradients in enumerate(contributions):
            self.gpu_sums.add(gradients, rounding, is_first=position == 0)

    def divide(self, ranks: int) -> None:
        """Turns the all-reduced sums of so many ranks into means."""
        if not all(self.is_present):
            # Another worker may have a gradient. Only this case waits for the GPU.
            self.is_present = [magnitude != ABSENT for magnitude in self.magnitudes.tolist()]
        if not self.summation.is_bitwise:
            self.sums.div_(ranks)
            return
        # Where some rank's gradient is not finite, make it NaN on all ranks, so that every
        # GradScaler skips its update.
        divisors = (self.scales * ranks).masked_fill_(self.magnitudes.isinf(), math.nan)
        self.gpu_sums.divide(divisors)

    def assign(self, parameters: list[Tensor]) -> None:
        means = zip(self.members, self.gpu_sums.views, self.is_present, strict=True)
        copy_to_gradients(
            [
                (parameters[member.parameter_index], mean)
                for member, mean, is_present in means
                if is_present
            ]
        )


Bucket = HostBucket | GpuBucket


def plan_buckets(parameters: list[Tensor], groups: list[int], summation: Summation) -> list[Bucket]:
    """`groups` has a number per parameter. Parameters of different groups share no bucket."""
    on_gpu = summation.device.type != "cpu"
    sizes = [parameter.numel() for parameter in parameters]
    offsets, bucket_of, lengths = convoy_native.bucket_layout(sizes, groups, on_gpu)
    kind = bucket_class(summation.device)
    buckets: list[Bucket] = [kind([], length, summation) for length in lengths]
    starts = [0, *itertools.accumulate(lengths)]
    for index, parameter in enumerate(parameters):
        layout = torch.empty_like(parameter.data, device="meta")
        offset = offsets[index] - starts[bucket_of[index]]
        member = Member(index, offset, layout.shape, layout.stride(), layout.is_contiguous())
        buckets[bucket_of[index]].members.append(member)
    return buckets


def bucket_class(device: torch.device) -> type[HostBucket] | type[GpuBucket]:
    return HostBucket if device.type == "cpu" else GpuBucket


def scales_for(magnitudes: Tensor, value_bits: int) -> Tensor:
    """For each magnitude, the largest power of two that keeps it below 2 ** value_bits."""
    # A magnitude is less than 2 ** upper_exponent.
    upper_exponents = (magnitudes.view(torch.int32) >> MANTISSA_BITS) - (EXPONENT_BIAS - 1)
    exponents = (value_bits - upper_exponents).clamp_(max=MAX_EXPONENT)
    return ((exponents + EXPONENT_BIAS) << MANTISSA_BITS).view(torch.float32)


def has_layout_of(member: Member, gradient: Tensor) -> bool:
    is_dense_float = gradient.dtype is torch.float32 and not gradient.is_sparse
    return is_dense_float and gradient.stride() == member.strides


def in_memory_order(member: Member, tensor: Tensor) -> Tensor:
    """A contiguous view of a tensor that has the member's layout."""
    return tensor if member.is_contiguous else tensor.as_strided((tensor.numel(),), (1,))


def new_host_tensor(member: Member) -> Tensor:
    return torch.empty_strided(member.shape, member.strides, dtype=torch.float32, device="cpu")


def copy_to_gradients(means: list[tuple[Tensor, Tensor]]) -> None:
    """Sets the gradient of each parameter to a copy of its mean."""
    pairs = []
    for parameter, mean in means:
        gradient = parameter.grad
        if gradient is None:
            parameter.grad = mean.to(parameter.dtype, copy=True)
        elif gradient.is_sparse:
            parameter.grad = mean.to(parameter.dtype).to_sparse(gradient.sparse_dim())
        else:
            pairs.append((gradient, mean))
    copy_all(pairs)

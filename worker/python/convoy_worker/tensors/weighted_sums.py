"""Building blocks for the deterministic gradients of operators that resample a tensor.

Each output of such an operator is a weighted sum of a few inputs, its *taps*. CUDA's backward
kernels add to each input's gradient atomically, in an order that varies. Here the taps are sorted
by their input instead, and `embedding_bag` adds up each input's taps in that order. It never stores
the product of a weight and a gradient, so the memory does not grow with taps times channels.
"""

from typing import NamedTuple

import torch
from torch import Tensor
from torch.nn import functional

# The parameter of Keys' cubic convolution that PyTorch uses, except with antialiasing.
CUBIC_SLOPE = -0.75
# Ignored taps are summed into spare rows, of this many taps at most. A GPU adds up each row
# serially, so a single row for all of them would be slow.
TAPS_PER_SPARE_ROW = 64


class Taps(NamedTuple):
    """Both tensors have the shape `[outputs, taps]`."""

    inputs: Tensor
    weights: Tensor


def input_gradients(gradients: Tensor, taps: Taps, inputs: int) -> Tensor:
    """Maps the gradients `[outputs, channels]` to the gradients `[inputs, channels]`. A tap whose
    input is not in `range(inputs)` is ignored, even if its gradient is not finite.
    """
    owners = taps.inputs.flatten()
    spare_rows = torch.arange(len(owners), device=owners.device) // TAPS_PER_SPARE_ROW + inputs
    owners = torch.where((owners >= 0) & (owners < inputs), owners, spare_rows)
    sorted_owners, order = owners.sort(stable=True)
    rows = torch.arange(inputs + len(owners) // TAPS_PER_SPARE_ROW + 1, device=owners.device)
    sums = functional.embedding_bag(
        order // taps.inputs.shape[1],
        gradients,
        offsets=torch.searchsorted(sorted_owners, rows),
        mode="sum",
        per_sample_weights=taps.weights.flatten().index_select(0, order),
    )
    return sums[:inputs]


def linear_weights(distances: Tensor) -> Tensor:
    return (1 - distances.abs()).clamp_(min=0)


def cubic_weights(distances: Tensor, slope: float = CUBIC_SLOPE) -> Tensor:
    """Keys' cubic convolution, whose derivative at distance 1 is `slope`."""
    x = distances.abs().clamp_(max=2)
    near = ((slope + 2) * x - (slope + 3)) * x * x + 1
    far = (((x - 5) * x + 8) * x - 4) * slope
    return torch.where(x <= 1, near, far)


def cubic_derivatives(distances: Tensor) -> Tensor:
    """The derivative of `cubic_weights`, for distances of at most 2."""
    x = distances.abs()
    near = (3 * (CUBIC_SLOPE + 2) * x - 2 * (CUBIC_SLOPE + 3)) * x
    far = ((3 * x - 10) * x + 8) * CUBIC_SLOPE
    return torch.where(x <= 1, near, far) * distances.sign()


def summing_dtype(tensor: Tensor) -> torch.dtype:
    """Half types are summed as float32, and rounded once at the end."""
    return torch.promote_types(tensor.dtype, torch.float32)


def contiguous_as(tensor: Tensor, dtype: torch.dtype) -> Tensor:
    """Changes the layout and the type in one pass."""
    return tensor.to(dtype, memory_format=torch.contiguous_format).contiguous()

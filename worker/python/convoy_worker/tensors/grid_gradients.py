"""The gradients of `grid_sample` in 2D and 3D, computed without atomic additions.

A *point* is one position of the grid, and its *taps* are the pixels that it interpolates. The rules
for borders follow ATen's `cuda/GridSampler.cuh`. A point whose position is not finite after padding
has no taps, and gets a gradient of zero.
"""

import math
from typing import NamedTuple

import torch
from torch import Tensor
from torch.nn import functional

from convoy_worker.tensors.weighted_sums import (
    Taps,
    contiguous_as,
    cubic_derivatives,
    cubic_weights,
    input_gradients,
    summing_dtype,
)

# ATen's numbers for `mode` and `padding_mode`.
BILINEAR, NEAREST, BICUBIC = range(3)
ZEROS, BORDER, REFLECTION = range(3)


class Options(NamedTuple):
    mode: int
    padding: int
    align_corners: bool


class AxisTaps(NamedTuple):
    """The taps along one axis. Each tensor has the shape `[points, taps]`."""

    # The index of each tap's pixel, or -1 if it is outside the image.
    pixels: Tensor
    weights: Tensor
    # The derivatives of the weights with respect to the grid's coordinate.
    derivatives: Tensor


def grid_sample_backward(
    gradient: Tensor,
    images: Tensor,
    grid: Tensor,
    mode: int,
    padding: int,
    align_corners: bool,
    is_needed: list[bool],
) -> tuple[Tensor | None, Tensor]:
    """Returns the gradients of `images` and `grid`. Like ATen, it always computes the second."""
    if not gradient.numel():
        return images.new_zeros(images.shape), grid.new_zeros(grid.shape)
    dtype = summing_dtype(images)
    options = Options(mode, padding, align_corners)
    # The grid lists x first, which is the last axis of the images.
    coordinates = grid.to(dtype).flatten(0, -2).split(1, dim=1)[::-1]
    sizes = images.shape[2:]
    axes = [axis_taps(*pair, options) for pair in zip(coordinates, sizes, strict=True)]
    pixels = pixel_rows(axes, images.shape)
    gradient_rows = contiguous_as(gradient.movedim(1, -1), dtype).flatten(0, -2)

    if is_needed[1] and mode != NEAREST:
        by_point = point_gradients(gradient_rows, images, axes, pixels)
        grid_gradient = by_point.view(grid.shape).to(grid.dtype)
    else:
        grid_gradient = grid.new_zeros(grid.shape)
    if not is_needed[0]:
        return None, grid_gradient
    taps = Taps(pixels, outer_product([axis.weights for axis in axes]))
    by_pixel = input_gradients(gradient_rows, taps, len(images) * math.prod(sizes))
    image_gradient = by_pixel.view(len(images), *sizes, -1).movedim(-1, 1)
    return contiguous_as(image_gradient, images.dtype), grid_gradient


def cudnn_grid_sample_backward(
    images: Tensor, grid: Tensor, gradient: Tensor
) -> tuple[Tensor | None, Tensor]:
    """PyTorch leaves one combination of options to cuDNN, which is nondeterministic too."""
    return grid_sample_backward(gradient, images, grid, BILINEAR, ZEROS, True, [True, True])


def point_gradients(
    gradient_rows: Tensor, images: Tensor, axes: list[AxisTaps], pixels: Tensor
) -> Tensor:
    """The gradient of the grid, in the shape `[points, axes]`."""
    channels_last = images.movedim(1, -1)
    # Row 0 is for the taps outside the image, and the pixels follow.
    table = gradient_rows.new_empty(images.numel() // images.shape[1] + 1, images.shape[1])
    table[0].zero_()
    table[1:].view(channels_last.shape).copy_(channels_last)
    rows = pixels + 1
    columns = []
    for varied in reversed(axes):
        factors = [axis.derivatives if axis is varied else axis.weights for axis in axes]
        weights = outer_product(factors)
        slopes = functional.embedding_bag(rows, table, mode="sum", per_sample_weights=weights)
        columns.append(slopes.mul_(gradient_rows).sum(1))
    # A point outside the image gets zero, even if the gradient of its output is not finite.
    is_outside = rows.amax(1, keepdim=True) == 0
    return torch.stack(columns, dim=1).masked_fill_(is_outside, 0)


def axis_taps(coordinates: Tensor, size: int, options: Options) -> AxisTaps:
    """`coordinates` has the shape `[points, 1]`, and spans the image from -1 to 1."""
    if options.align_corners:
        scale = (size - 1) / 2
        positions = (coordinates + 1) * scale
    else:
        scale = size / 2
        positions = (coordinates + 1) * scale - 0.5
    if options.mode == BICUBIC:
        # In this mode, padding moves each tap. In the others, it moves the point.
        left = positions.floor()
        offsets = torch.arange(-1, 3, device=positions.device)
        distances = positions - left - offsets
        weights = cubic_weights(distances)
        derivatives = cubic_derivatives(distances) * scale
        pixels, _ = apply_padding(left + offsets, size, options)
    elif options.mode == BILINEAR:
        positions, directions = apply_padding(positions, size, options)
        left = positions.floor()
        fractions = positions - left
        slopes = directions * scale
        pixels = torch.cat([left, left + 1], dim=1)
        weights = torch.cat([1 - fractions, fractions], dim=1)
        derivatives = torch.cat([-slopes, slopes], dim=1)
    else:
        positions, _ = apply_padding(positions, size, options)
        pixels = positions.round()
        weights = torch.ones_like(pixels)
        derivatives = torch.zeros_like(pixels)
    # This is false for NaN.
    is_inside = (pixels >= 0) & (pixels < size)
    return AxisTaps(torch.where(is_inside, pixels, -1).long(), weights, derivatives)


def apply_padding(positions: Tensor, size: int, options: Options) -> tuple[Tensor, Tensor]:
    """Returns the positions that the padding repeats, and their derivatives: 1, 0 or -1."""
    directions = torch.ones_like(positions)
    if options.padding == ZEROS:
        return positions, directions
    if options.padding == REFLECTION:
        start = 0.0 if options.align_corners else -0.5
        span = size - 1 if options.align_corners else size
        if span == 0:
            return torch.zeros_like(positions), torch.zeros_like(positions)
        shifted = positions - start
        # The reflections repeat after two spans, and the second of them is mirrored.
        phases = shifted.abs().fmod_(2 * span)
        is_mirrored = phases >= span
        positions = torch.where(is_mirrored, 2 * span - phases, phases) + start
        directions.masked_fill_(is_mirrored != (shifted < 0), -1)
    is_clamped = (positions <= 0) | (positions >= size - 1)
    return positions.clamp(0, size - 1), directions.masked_fill_(is_clamped, 0)


def pixel_rows(axes: list[AxisTaps], shape: torch.Size) -> Tensor:
    """Each tap's index among the pixels of all images, or -1, in the shape `[points, taps]`."""
    points = len(axes[0].pixels)
    images = torch.arange(shape[0], device=axes[0].pixels.device)
    rows = images.unsqueeze(1).expand(-1, points // shape[0]).reshape(points, 1)
    for axis, size in zip(axes, shape[2:], strict=True):
        earlier = rows.unsqueeze(2)
        pixels = axis.pixels.unsqueeze(1)
        is_outside = (earlier < 0) | (pixels < 0)
        rows = (earlier * size + pixels).masked_fill_(is_outside, -1).flatten(1)
    return rows


def outer_product(factors: list[Tensor]) -> Tensor:
    """Multiplies the axes' `[points, taps]` for each combination of taps, as in `pixel_rows`."""
    product = factors[0]
    for factor in factors[1:]:
        product = (product.unsqueeze(2) * factor.unsqueeze(1)).flatten(1)
    return product

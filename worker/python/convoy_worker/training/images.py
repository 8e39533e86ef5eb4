"""Converts an image that a script's `report()` returns (a tensor, array, PIL image or Matplotlib
figure) into a PNG file.
"""

import io
import math
from typing import Any

import convoy_native
import torch
from torch import Tensor

from convoy_worker.process.errors import ScriptError

MAX_SIDE = 4096
MAX_FILE_BYTES = 8 << 20
CHANNELS = (1, 3, 4)
# The gap in pixels between the images of a batch in a grid.
GAP = 2
KINDS = (
    "a tensor or array of the shape [H, W], [C, H, W], [H, W, C] or [N, C, H, W] with 1, 3 or 4 "
    "channels, a PIL image or a Matplotlib figure"
)


class ImageTooLarge(Exception):
    pass


def encode(name: str, image: Any) -> bytes:
    if hasattr(image, "savefig"):  # A Matplotlib figure.
        file = encode_figure(image)
    else:
        batch = as_bytes(as_batch(name, image))
        file = encode_pixels(as_grid(batch))
    if len(file) > MAX_FILE_BYTES:
        raise ImageTooLarge(f"its file is larger than {MAX_FILE_BYTES >> 20} MiB")
    return file


def check_size(width: float, height: float) -> None:
    if max(width, height) > MAX_SIDE:
        raise ImageTooLarge(f"it is wider or taller than {MAX_SIDE} pixels")


def encode_figure(figure: Any) -> bytes:
    check_size(*(figure.get_size_inches() * figure.dpi))
    file = io.BytesIO()
    figure.savefig(file, format="png", dpi=figure.dpi)
    return file.getvalue()


def encode_pixels(planes: Tensor) -> bytes:
    _, height, width = planes.shape
    return bytes(convoy_native.encode_png(planes.permute(1, 2, 0).contiguous(), width, height))


def as_batch(name: str, image: Any) -> Tensor:
    """Converts any supported image except a figure to a tensor of shape [N, 3, H, W]."""
    if hasattr(image, "convert") and hasattr(image, "tobytes"):  # A PIL image.
        check_size(image.width, image.height)
        content = bytearray(image.convert("RGB").tobytes())
        pixels = torch.frombuffer(content, dtype=torch.uint8)
        return pixels.view(1, image.height, image.width, 3).permute(0, 3, 1, 2)
    if not isinstance(image, Tensor) and hasattr(image, "__array__"):
        # Copy the array, since it may have negative strides, which torch does not support.
        image = torch.from_numpy(image.__array__().copy())
    if not isinstance(image, Tensor):
        raise ScriptError(
            f"report() returns a {type(image).__name__} as {name!r}, but an image must be {KINDS}"
        )
    batch = image.detach().cpu()
    if batch.ndim in (2, 3):
        # Add leading dimensions of size 1, up to four dimensions.
        batch = batch[(None,) * (4 - batch.ndim)]
    if batch.ndim == 4 and batch.shape[1] not in CHANNELS:
        # The channels are last. A shape that fits both layouts is read as channels first.
        batch = batch.permute(0, 3, 1, 2)
    if batch.ndim != 4 or batch.shape[1] not in CHANNELS or not batch.numel():
        raise ScriptError(
            f"report() returns an array of shape {list(image.shape)} as {name!r}, but an image must"
            f" be {KINDS}"
        )
    # Drop an alpha channel, and repeat a grey one.
    return batch[:, :3].expand(-1, 3, -1, -1)


def as_bytes(batch: Tensor) -> Tensor:
    """Converts to uint8. If values lie outside 0 to 1, as after tanh, all are first rescaled."""
    if batch.dtype == torch.uint8:
        return batch
    values = batch.float().nan_to_num(0, 0, 0)
    low, high = (float(bound) for bound in values.aminmax())
    if low < 0 or high > 1:
        values = (values - low) / ((high - low) or 1)
    return (values * 255).round().to(torch.uint8)


def as_grid(batch: Tensor) -> Tensor:
    """Arranges a batch [N, C, H, W] in a roughly square grid, as one image with channels first."""
    count, channels, height, width = batch.shape
    columns = math.ceil(math.sqrt(count))
    rows = math.ceil(count / columns)
    grid_width = columns * (width + GAP) - GAP
    grid_height = rows * (height + GAP) - GAP
    check_size(grid_width, grid_height)
    grid = batch.new_zeros(channels, grid_height, grid_width)
    for index, image in enumerate(batch):
        top = index // columns * (height + GAP)
        left = index % columns * (width + GAP)
        grid[:, top : top + height, left : left + width] = image
    return grid

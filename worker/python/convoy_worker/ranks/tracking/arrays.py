"""Stores the data of tensors and NumPy arrays. A step may leave thousands of small ones, as in a
list of its outputs, so those are joined into one vector for each type.
"""

import functools
import math
import sys
from collections.abc import Iterable
from typing import Any

import torch
from torch import Tensor

from convoy_worker.objects.kinds import is_dense
from convoy_worker.ranks.private_parts import LARGE_BYTES
from convoy_worker.tensors.packing import Tensors, storage_address

# Starts the names of the vectors of single numbers, which may be wall-clock times.
SCALARS = "scalars"


class ArrayWriter:
    def __init__(self) -> None:
        self.separate: Tensors = {}
        self.joined: dict[str, list[Tensor]] = {}
        self.lengths: dict[str, int] = {}

    def add(self, array: Any) -> list[Any]:
        """Returns what `read_array` needs to find the data."""
        if not isinstance(array, Tensor):
            numpy = sys.modules["numpy"]
            data = numpy.ascontiguousarray(array).reshape(-1).view("uint8")
            location = self.add(torch.from_numpy(data if data.flags.writeable else data.copy()))
            return ["numpy", location, array.dtype.str, array.shape]
        if array.nbytes >= LARGE_BYTES or not is_row_major(array):
            name = str(len(self.separate))
            self.separate[name] = array
            return ["separate", name]
        length = array.numel()
        group = SCALARS if length == 1 else "small"
        name = f"{group} {array.dtype} {array.device.type}"
        offset = self.lengths.get(name, 0)
        self.lengths[name] = offset + length
        self.joined.setdefault(name, []).append(array)
        return ["joined", name, offset, array.shape]

    @torch.no_grad()
    def finish(self) -> Tensors:
        # On a CPU, autocast rejects a `cat` of the other 16-bit type.
        with torch.autocast("cpu", enabled=False):
            flatten = torch._utils._flatten_dense_tensors
            return self.separate | {name: flatten(parts) for name, parts in self.joined.items()}


class MemoryOwners:
    """Finds tensors that share their memory, as after `weight.data = backup.data`. Its *owner* is
    one of the model's tensors if possible, or else the first of the originals.
    """

    def __init__(self, originals: Iterable[Any], members: list[Tensor]) -> None:
        tensors = [*filter(is_dense, members), *filter(torch.is_tensor, originals)]
        tensors.reverse()
        self.by_address = dict(zip(map(Tensor.data_ptr, tensors), tensors, strict=True))
        # Whether a slice was stored on its own, because its base was added only after it.
        self.has_missed_slice = False

    @functools.cached_property
    def by_storage(self) -> dict[int | None, Tensor]:
        """The largest tensor in each storage."""
        tensors = sorted(self.by_address.values(), key=Tensor.numel)
        return {storage_address(tensor): tensor for tensor in tensors}

    def add(self, tensor: Tensor) -> None:
        """Makes a new tensor the base of its slices."""
        known = self.by_storage.setdefault(storage_address(tensor), tensor)
        if tensor.numel() > known.numel():
            self.by_storage[storage_address(tensor)] = tensor
            self.has_missed_slice |= contains(tensor, known)

    def base_of(self, tensor: Tensor) -> Tensor | None:
        """Another tensor of which the new `tensor` is a view."""
        if not tensor.numel():
            return None
        owner = self.by_address.get(tensor.data_ptr())
        if owner is not None and owner.dtype == tensor.dtype:
            return owner
        base = self.by_storage.get(storage_address(tensor), tensor)
        return base if base is not tensor and contains(base, tensor) else None

    def other_owner(self, array: Any) -> Tensor | None:
        """The owner of the memory, unless that is `array` itself, or differs in its layout."""
        if not isinstance(array, Tensor):
            return None
        owner = self.by_address.get(array.data_ptr(), array)
        return (
            owner
            if owner is not array and array.numel() and has_same_layout(owner, array)
            else None
        )


def contains(base: Tensor, part: Tensor) -> bool:
    """Both are in the same storage."""
    start = part.storage_offset() - base.storage_offset()
    dimensions = zip(part.shape, part.stride(), strict=True)
    last = start + sum((size - 1) * stride for size, stride in dimensions)
    return base.dtype == part.dtype and base.is_contiguous() and 0 <= start <= last < base.numel()


def has_same_layout(first: Tensor, second: Tensor) -> bool:
    if (first.dtype, first.shape) != (second.dtype, second.shape):
        return False
    return first.stride() == second.stride() or (first.is_contiguous() and second.is_contiguous())


def is_row_major(tensor: Tensor) -> bool:
    """Whether a copy would be contiguous. Another order is kept, since it selects the kernels."""
    return tensor.is_contiguous() or torch.empty_like(tensor, device="meta").is_contiguous()


def read_array(location: list[Any], tensors: Tensors) -> Any:
    match location:
        case ["numpy", inner, dtype, shape]:
            return read_array(inner, tensors).numpy().view(dtype).reshape(shape)
        case ["joined", name, offset, shape]:
            return tensors[name][offset : offset + math.prod(shape)].view(shape).clone()
    return tensors[location[1]]

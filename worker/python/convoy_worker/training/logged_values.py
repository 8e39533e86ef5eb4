"""Collects the extra values that a script's `loss()` or `step()` returns in a dict. Convoy records
them as training curves.
"""

import functools
from collections.abc import Mapping
from numbers import Real
from typing import Any

import torch
from torch import Tensor

from convoy_worker.process.errors import Code
from convoy_worker.process.warning_log import Warn
from convoy_worker.tensors.gpu import read_vectors

# Must match `MAX_METRIC_NAME_BYTES` in `common/src/limits.rs`.
MAX_NAME_BYTES = 64
# Convoy already records curves with these names.
RESERVED_NAMES = ("loss", "learning_rate")
# Convoy adds this prefix to the names of all training curves, so it is removed from a script's.
PREFIX = "train/"


class ShardValues:
    """The values logged for one data shard (a part of the batch). Values on a GPU stay in `unread`
    until `read_with_values` reads them together with the step's other results, because each
    separate read would wait for the GPU.
    """

    def __init__(self, entries: Mapping[Any, Any], warn: Warn) -> None:
        self.values: dict[str, float] = {}
        on_gpu: dict[str, Tensor] = {}
        for key, value in entries.items():
            name = curve_name(key)
            if value is None or name in RESERVED_NAMES:
                continue
            number = as_scalar(value)
            if name is None:
                warn(
                    Code.SCRIPT_CONTRACT,
                    "a logged value is not recorded, since its name is not a string of 1 to "
                    f"{MAX_NAME_BYTES} printable bytes",
                )
            elif number is None:
                warn(
                    Code.SCRIPT_CONTRACT,
                    f"a logged {describe(value)} is not recorded",
                    "only a number or a 1-D tensor, which is averaged, can be logged",
                )
            elif isinstance(number, Tensor):
                # Insert a placeholder, which keeps the names in order.
                self.values[name] = 0.0
                on_gpu[name] = number
            else:
                self.values[name] = number
        self.unread_names = list(on_gpu)
        # Either empty, or one vector with a value for each of `unread_names`.
        self.unread = [torch.stack(list(on_gpu.values()))] if on_gpu else []

    def complete(self, vectors: list[list[float]]) -> list[tuple[str, float]]:
        """Returns all values, given the contents of `unread` as lists."""
        for numbers in vectors:
            self.values.update(zip(self.unread_names, numbers, strict=True))
        return list(self.values.items())


@functools.lru_cache(1024)
def curve_name(key: object) -> str | None:
    """The key without its prefix, or None if it is not a valid name."""
    if not isinstance(key, str) or not key.isprintable():
        return None
    name = key.removeprefix(PREFIX)
    return name if 0 < len(name.encode()) <= MAX_NAME_BYTES else None


def as_scalar(value: Any) -> float | Tensor | None:
    """Converts a number, or the mean of a vector, to a float. A value on a GPU stays a tensor, to
    avoid a sync. Returns None for anything else.
    """
    if isinstance(value, Real):
        return float(value)
    if not isinstance(value, Tensor):
        if getattr(value, "size", None) != 1:
            return None
        # NumPy's kinds "b", "i", "u" and "f" are booleans, integers, unsigned integers and floats.
        dtype = getattr(value, "dtype", None)
        is_numpy_number = getattr(dtype, "kind", "?") in "biuf"
        return float(value.item()) if is_numpy_number else None
    if value.is_complex() or (value.numel() != 1 and (value.ndim != 1 or not len(value))):
        return None
    if value.is_cpu and value.numel() == 1:
        return float(value.item())
    numbers = value.detach().float()
    mean = numbers.reshape(()) if value.numel() == 1 else numbers.mean()
    return float(mean.item()) if mean.is_cpu else mean


def describe(value: Any) -> str:
    if isinstance(value, Tensor):
        return f"tensor with {value.ndim} dimensions"
    return type(value).__name__


def read_with_values(
    vectors: list[Tensor], shards: list[ShardValues]
) -> tuple[list[list[Any]], list[list[tuple[str, float]]]]:
    """Reads `vectors` and the values of each shard with one wait for the GPU. Returns the vectors
    as lists, and each shard's (name, value) pairs.
    """
    all_vectors = list(vectors)
    for shard in shards:
        all_vectors += shard.unread
    lists = read_vectors(all_vectors)
    shard_lists = iter(lists[len(vectors) :])
    shard_values = []
    for shard in shards:
        own_lists = [next(shard_lists) for _ in shard.unread]
        shard_values.append(shard.complete(own_lists))
    return lists[: len(vectors)], shard_values

"""Describes all that a batch or a dataset holds, including what `Attributes.snapshot` leaves out:
the rest of long lists and large arrays, images, and what `functools.cache` keeps.
"""

import contextlib
import functools
import gc
import pickle
import sys
import types
import zlib
from typing import Any

import torch

from .attributes import COLLECTIONS, MAX_ENTRIES, Attributes, Snapshot, describe

# Arrays may be mapped from disk. These limits keep a snapshot within seconds.
MAX_ARRAY_ELEMENTS = 1 << 26
MAX_SNAPSHOT_BYTES = 1 << 30
# Their objects keep their data where only pickle finds them.
OPAQUE_PACKAGES = ("PIL", "pandas", "array")
CACHED_FUNCTION = type(functools.cache(len))


class Contents(Attributes):
    def children(self, value: Any) -> list[tuple[str, Any]]:
        if type(value) is CACHED_FUNCTION:
            return [(f"[{index}]", item) for index, item in enumerate(gc.get_referents(value)[-MAX_ENTRIES:])]
        return [] if is_opaque(value) else super().children(value)

    def read(self) -> Snapshot:
        """A description of each value, by its path, up to `MAX_SNAPSHOT_BYTES`."""
        checksum = Checksum()
        snapshot = {}
        for path, value in self.walk():
            is_long = isinstance(value, (dict, *COLLECTIONS)) and len(value) > MAX_ENTRIES
            description = checksum.describe(value) if is_long or is_array(value) or is_opaque(value) else describe(value, None)
            if checksum.is_full():
                break
            if description is not None:
                snapshot[path] = description
        return snapshot


def changed_paths(before: Snapshot, after: Snapshot) -> list[str]:
    """An object is listed under only one of its paths, so a missing path means no change. One that
    was really added or removed shows in the length of its container.
    """
    return [path for path, description in before.items() if after.get(path, description) != description]


def is_array(value: Any) -> bool:
    is_numpy = "numpy" in sys.modules and isinstance(value, sys.modules["numpy"].ndarray) and not value.dtype.hasobject
    return is_numpy or isinstance(value, torch.Tensor)


def is_opaque(value: Any) -> bool:
    kind = type(value)
    return kind.__name__ in ("bytearray", "ndarray") or str(kind.__module__).partition(".")[0] in OPAQUE_PACKAGES


class Checksum:
    """The file that values are pickled into. It counts the bytes of all of them."""

    def __init__(self) -> None:
        self.byte_count = 0
        self.crc = 0

    def describe(self, value: Any) -> str:
        self.crc = 0
        # What precedes an object that can't be pickled still counts.
        with contextlib.suppress(Exception):
            ContentPickler(self).dump(value)
        return f"checksum {self.crc}"

    def write(self, data: Any) -> None:
        self.crc = zlib.crc32(data, self.crc)
        self.count(memoryview(data).nbytes)

    def count(self, byte_count: int) -> None:
        self.byte_count += byte_count
        if self.is_full():
            raise OverflowError

    def is_full(self) -> bool:
        return self.byte_count > MAX_SNAPSHOT_BYTES


class ContentPickler(pickle.Pickler):
    """Writes equal bytes for equal contents. They are never unpickled."""

    def __init__(self, checksum: Checksum) -> None:
        super().__init__(checksum, pickle.HIGHEST_PROTOCOL)
        self.checksum = checksum
        # Without a memo, it does not matter which objects are identical.
        self.fast = True

    def reducer_override(self, value: Any) -> Any:
        if is_array(value):
            return str, (self.describe_array(value),)
        if isinstance(value, type | types.FunctionType) and value is not str:
            # Local classes and lambdas can't be pickled.
            return str, (value.__qualname__,)
        return NotImplemented

    def describe_array(self, array: Any) -> str | None:
        if isinstance(array, torch.Tensor) and not array.is_cpu:
            # A forked loader must not touch the GPU.
            return None
        self.checksum.count(min(array.nbytes, MAX_ARRAY_ELEMENTS * array.itemsize))
        return f"{tuple(array.shape)} {describe(array, MAX_ARRAY_ELEMENTS)}"

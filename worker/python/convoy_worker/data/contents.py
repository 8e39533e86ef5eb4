"""Fingerprints the full contents of a batch or a dataset, so that changes to them can be detected.

Unlike `Attributes.snapshot`, this also covers the rest of long lists and large arrays, images, and
the values cached by `functools.cache`. A `Snapshot` maps the *path* of each value, such as
`batch[0]['image']`, to a string that changes when the value does.
"""

import contextlib
import functools
import gc
import pickle
import types
import zlib
from collections.abc import Iterable
from typing import Any

import torch

from convoy_worker.data.batch_file import unwrapped
from convoy_worker.objects.attributes import Attributes, Snapshot, describe
from convoy_worker.objects.kinds import COLLECTIONS, is_ndarray
from convoy_worker.objects.walk import MAX_ENTRIES, Children, indexed

# Arrays may be huge memory-mapped files. So that a snapshot takes only seconds, all its values
# share this limit on the bytes read, though each gets at least MIN_VALUE_BYTES.
MAX_SNAPSHOT_BYTES = 1 << 30
MIN_VALUE_BYTES = 1 << 16
# Objects from these packages keep their data outside Python attributes, so they must be pickled.
OPAQUE_PACKAGES = ("PIL", "pandas", "array")
CACHED_FUNCTION = type(functools.cache(len))


class Contents(Attributes):
    """Walks objects like `Attributes`, which visits only the first MAX_ENTRIES entries of a
    container and no rows of an array. This class also visits the entries at `indexes` in longer
    containers, and in arrays with at least `samples` rows, which is enough for one row per sample.
    These entries probably hold the samples with those indexes.
    """

    def __init__(
        self,
        roots: dict[str, Any],
        modules: Iterable[types.ModuleType] = (),
        indexes: Iterable[int] = (),
        samples: int = 0,
    ) -> None:
        super().__init__(roots, modules)
        self.indexes = sorted(set(indexes))
        self.samples = samples

    def children(self, path: str, value: Any) -> Children:
        if type(value) is CACHED_FUNCTION:
            # The cache has no public accessor, so ask the garbage collector what it holds.
            return indexed(path, gc.get_referents(value)[-MAX_ENTRIES:])
        children = {} if is_opaque(value) else dict(super().children(path, value))
        for index, entry in self.indexed_entries(value).items():
            children[f"{path}[{index}]"] = entry
        return list(children.items())

    def indexed_entries(self, value: Any) -> dict[int, Any]:
        # Bypass the `__getitem__` of subclasses, which may have side effects.
        if isinstance(value, dict) and is_long(value):
            return {index: dict.get(value, index) for index in self.indexes}
        is_long_sequence = type(value) in (list, tuple) and is_long(value)
        if is_long_sequence or (self.indexes and self.has_row_per_sample(value)):
            return {index: value[index] for index in self.indexes if 0 <= index < len(value)}
        return {}

    def has_row_per_sample(self, value: Any) -> bool:
        return has_rows(value) and len(value) >= self.samples


def contents_of(batch: Any) -> Snapshot:
    """A description of each value, by its path."""
    values = dict(Contents({"batch": unwrapped(batch)}).walk())
    limit = byte_limit(values.values())
    snapshot = {}
    for path, value in values.items():
        description = describe_whole(value, limit)
        if description is not None:
            snapshot[path] = description
    return snapshot


def byte_limit(values: Iterable[Any]) -> int:
    """The number of bytes of each value that a snapshot reads."""
    count = sum(map(needs_checksum, values))
    return max(MAX_SNAPSHOT_BYTES // max(count, 1), MIN_VALUE_BYTES)


def describe_whole(value: Any, limit: int) -> str | None:
    """Like `describe`, but gives large values a checksum of about their first `limit` bytes."""
    if not needs_checksum(value):
        return describe(value, None)
    checksum = Checksum(limit)
    # Pickling stops with an exception at the limit, or at an object that can't be pickled. The
    # checksum of what was written until then is still useful.
    with contextlib.suppress(Exception):
        ContentPickler(checksum).dump(value)
    return f"checksum {checksum.crc}"


def changed_paths(before: Snapshot, after: Snapshot) -> list[str]:
    """The paths whose values changed. A path missing from `after` is not a change, because an
    object is listed under only one of its paths. A real addition or removal changes the length of
    the container instead.
    """
    return [
        path for path, description in before.items() if after.get(path, description) != description
    ]


def needs_checksum(value: Any) -> bool:
    """Whether `value` holds data that a walk does not reach, or reaches only in part."""
    return is_long(value) or is_array(value) or is_opaque(value)


def is_long(value: Any) -> bool:
    return isinstance(value, (dict, *COLLECTIONS)) and len(value) > MAX_ENTRIES


def has_rows(value: Any) -> bool:
    """Whether `value` is a dense CPU array whose rows are arrays with one dimension fewer."""
    if isinstance(value, torch.Tensor) and (
        not value.is_cpu or value.is_nested or value.layout != torch.strided
    ):
        return False
    # A row of a `numpy.matrix` still has two dimensions.
    return is_array(value) and value.ndim > 1 and type(value).__name__ != "matrix"


def is_array(value: Any) -> bool:
    """Whether `value` is a tensor, or a NumPy array that holds no Python objects."""
    return is_ndarray(value) or isinstance(value, torch.Tensor)


def is_opaque(value: Any) -> bool:
    """Whether `value` keeps its data outside Python attributes and container entries."""
    kind = type(value)
    # "ndarray" also matches the arrays of Python objects, which `is_array` excludes.
    return (
        kind.__name__ in ("bytearray", "ndarray")
        or str(kind.__module__).partition(".")[0] in OPAQUE_PACKAGES
    )


class Checksum:
    """A file-like sink that computes a CRC-32, and raises OverflowError after `limit` bytes."""

    def __init__(self, limit: int) -> None:
        self.bytes_left = limit
        self.crc = 0

    def write(self, data: Any) -> None:
        self.add(data, memoryview(data).nbytes)

    def add(self, data: Any, byte_count: int) -> None:
        self.crc = zlib.crc32(data, self.crc)
        self.bytes_left -= byte_count
        if self.bytes_left <= 0:
            raise OverflowError


class ContentPickler(pickle.Pickler):
    """A pickler that writes equal bytes for equal contents. Its output is never unpickled."""

    def __init__(self, checksum: Checksum) -> None:
        super().__init__(checksum, pickle.HIGHEST_PROTOCOL)
        self.checksum = checksum
        # Disable the memo, so that the output does not depend on which objects are identical.
        self.fast = True

    def reducer_override(self, value: Any) -> Any:
        if is_array(value):
            self.add_array(value)
            # The content is in the checksum now, so only a placeholder is pickled.
            return str, ()
        if isinstance(value, type | types.FunctionType) and value is not str:
            # Local classes and lambdas can't be pickled, so write only the name. `str` is exempt,
            # since the pickler passes this very replacement's `str` back here.
            return str, (value.__qualname__,)
        return NotImplemented

    def add_array(self, array: Any) -> None:
        """Adds an array directly to the checksum. Data in the pickler's buffer would be lost when
        the limit is reached.
        """
        if isinstance(array, torch.Tensor) and not array.is_cpu:
            # A forked loader must not touch the GPU.
            return
        max_elements = self.checksum.bytes_left // array.itemsize
        description = f"{tuple(array.shape)} {describe(array, max_elements)}"
        self.checksum.add(description.encode(), array.nbytes)

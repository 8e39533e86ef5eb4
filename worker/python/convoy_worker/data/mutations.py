"""Finds out which attributes of a dataset change when its samples are read.

A dataset that modifies its stored samples in place, for example by augmenting them, gives different
data on different workers. This module distinguishes that from harmless changes to caches and logs.

`SampleCheck` calls `Search.find` once a batch has differed or failed on a second read. A *path* is
the expression that leads to a value, such as `dataset.images[7]`.
"""

import contextlib
import itertools
import time
import types
from typing import Any, NamedTuple

from convoy_worker.data.contents import (
    Contents,
    byte_limit,
    changed_paths,
    contents_of,
    describe_whole,
    needs_checksum,
)
from convoy_worker.data.datasets import Datasets
from convoy_worker.data.loading import Request
from convoy_worker.data.samples import innermost
from convoy_worker.objects.attributes import Snapshot, describe
from convoy_worker.objects.kinds import COLLECTIONS, PLAIN

# Limits on how often and how long each half of a batch is reread. Many reads are needed, since an
# augmentation may be applied only rarely.
MAX_SEARCH_READS = 200
MAX_SEARCH_S = 1.0
# The number of reads that must agree for a batch to count as deterministic, since unseeded
# randomness may give equal batches by chance.
STEADY_READS = 4


class Mutations(NamedTuple):
    """The attributes that reading changes."""

    paths: list[str]
    # Whether these attributes hold samples, so that the changes accumulate with every read. That is
    # an error even in "fast" mode. Otherwise `paths` only serves as a hint in a message.
    accumulate: bool


class Observation(NamedTuple):
    """The state of one object at one time. `length` is None unless it is a container."""

    length: int | None
    # Fingerprints of the whole value (under the key "") and of its plain entries or attributes.
    parts: Snapshot


class Changes(NamedTuple):
    # The changed paths. Unlike `objects`, this also names plain values, such as counters.
    paths: list[str]
    # The paths of the objects whose contents changed, and of the containers whose length changed.
    objects: set[str]
    resized: set[str]


class Watch:
    """Tracks changes to a dataset's objects. It keeps references to the original objects, so a
    cache that merely replaces one does not count as changing it.
    """

    def __init__(self, contents: Contents) -> None:
        self.contents = contents
        self.objects = {
            path: value for path, value in contents.walk() if not issubclass(type(value), PLAIN)
        }
        # How many bytes of each object are fingerprinted.
        self.limit = byte_limit(self.objects.values())
        self.latest = {path: self.observe(value) for path, value in self.objects.items()}

    def observe(self, value: Any) -> Observation:
        plain = {
            suffix: str(describe(child, self.limit))
            for suffix, child in self.contents.children("", value)
            if issubclass(type(child), PLAIN)
        }
        length = len(value) if is_container(value) else None
        return Observation(length, {"": str(describe_whole(value, self.limit)), **plain})

    def changes(self) -> Changes:
        """The changes since the previous call."""
        changes = Changes([], set(), set())
        for path, value in self.objects.items():
            before = self.latest[path]
            after = self.latest[path] = self.observe(value)
            for suffix in changed_paths(before.parts, after.parts):
                changes.paths.append(path + suffix)
                changes.objects.add(path)
            if before.length != after.length:
                changes.resized.add(path)
        return changes


def halves(request: Request, dataset_length: int) -> tuple[Request, Request]:
    """Requests for the samples at the even and at the odd positions of a batch."""
    if len(request.indexes) == 1:
        # There is no odd half, so use the next sample. If the request has `keys`, which override
        # `indexes`, the next key is unknown, and both halves read the same sample.
        return request, request._replace(indexes=[(request.indexes[0] + 1) % dataset_length])

    def half(start: int) -> Request:
        keys = request.keys[start::2] if request.keys else None
        return request._replace(indexes=request.indexes[start::2], keys=keys)

    return half(0), half(1)


class Search:
    """Makes extra reads from a dataset to see what they change. Errors in them are ignored."""

    def __init__(self, datasets: Datasets, modules: list[types.ModuleType]) -> None:
        self.datasets = datasets
        self.modules = modules
        # Values for `Request.variant`. They start at 1, since 0 gives the seeds of training.
        self.variants = itertools.count(1)

    def read(self, request: Request) -> Snapshot | None:
        with contextlib.suppress(Exception):
            return contents_of(self.datasets.load(request))
        return None

    def read_variant(self, request: Request) -> None:
        """Reads the batch with different random numbers each time."""
        with contextlib.suppress(Exception):
            self.datasets.load(request._replace(variant=next(self.variants)))

    def read_steadily(self, request: Request) -> Snapshot | None:
        """The contents of a batch, if successive reads agree on them."""
        first = self.read(request)
        return first if all(self.read(request) == first for _ in range(STEADY_READS - 1)) else None

    def read_repeatedly(self, request: Request) -> None:
        deadline = time.monotonic() + MAX_SEARCH_S
        for _ in range(MAX_SEARCH_READS):
            self.read_variant(request)
            if time.monotonic() > deadline:
                break

    def find(self, request: Request) -> Mutations:
        """`request` must have been read before, so that any caches already hold its samples."""
        if request.raw:
            # There is no dataset, and each read gets new copies of the samples.
            return Mutations([], accumulate=False)
        # Inspecting a dataset's objects may raise any exception.
        with contextlib.suppress(Exception):
            return self.read_and_watch(request)
        return Mutations([], accumulate=False)

    def read_and_watch(self, request: Request) -> Mutations:
        """Reads different samples in turn, and classifies the objects that each turn changes.

        Two tests look for stored samples among those objects. Both ignore containers whose length
        changed, as that of a log or cache does. If neither finds any, all changed paths are
        returned as hints.
        """
        dataset = self.datasets.training if request.is_training else self.datasets.validation
        watch = self.watch(dataset, request.indexes)
        before = self.read_steadily(request)
        # Read some new samples, because some changes happen only on the first read of a sample.
        # Filling a cache is such a change, so `early` is only a hint and takes no part in the
        # tests. Collecting it now also keeps these changes out of `even`.
        new_indexes = [(index + len(request.indexes)) % len(dataset) for index in request.indexes]
        self.read_variant(request._replace(indexes=new_indexes))
        early = watch.changes()
        # Read the even and the odd half of the batch separately, and see what each half changes.
        even_half, odd_half = halves(request, len(dataset))
        self.read_repeatedly(even_half)
        even = watch.changes()
        self.read_repeatedly(odd_half)
        odd = watch.changes()
        after = self.read_steadily(request)
        resized = even.resized | odd.resized
        # First test: a log, counter or cache changes whichever samples are read. A container entry
        # that only one half changes (hence `^`) probably holds a sample.
        sample_paths = [
            path
            for path in (even.objects ^ odd.objects) - resized
            if is_entry(path, watch.objects[path])
        ]
        if not sample_paths and before and after and changed_paths(before, after):
            # Second test: the batch is deterministic but differs now, so the reads in between have
            # modified its data. The first test misses this if the samples' entries are not watched,
            # as when sample `i` is row `n - 1 - i` of a tensor. Then only the whole tensor is seen
            # to change. Both halves may change it (hence `|`), and it need not be an entry. So
            # accept any array, image or long container, which still excludes plain counters.
            sample_paths = [
                path
                for path in (even.objects | odd.objects) - resized
                if needs_checksum(watch.objects[path])
            ]
        if sample_paths:
            return Mutations(sorted(sample_paths), accumulate=True)
        return Mutations(even.paths + odd.paths + early.paths, accumulate=False)

    def watch(self, dataset: Any, indexes: list[int]) -> Watch:
        """Starts watching both datasets, including the entries that may hold these samples."""
        # For each index: the dataset inside any wrappers that holds the sample, and its index
        # there.
        locations = [innermost(dataset, index) for index in indexes]
        inner_indexes = [int(index) for _, index in locations]
        # `Contents` watches single rows only in arrays with at least this many rows. Each part of a
        # ConcatDataset may have an array of its own length, so the shortest part sets the limit.
        min_rows = min(
            (len(part) for part, _ in locations if hasattr(part, "__len__")), default=len(dataset)
        )
        roots = {"dataset": self.datasets.training, "validation_dataset": self.datasets.validation}
        return Watch(Contents(roots, self.modules, inner_indexes, min_rows))


def is_container(value: Any) -> bool:
    return isinstance(value, (dict, *COLLECTIONS))


def is_entry(path: str, value: Any) -> bool:
    """Whether `value` is a container entry that may hold the data of one sample."""
    return path.endswith("]") and (is_container(value) or needs_checksum(value))

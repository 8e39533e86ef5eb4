"""Sends each rank's *private* part of the state (all but weights, optimizers and schedulers) to all
workers after a step.

Its small tensors are packed into one vector. A large one is keyed by its digest, and sent only to
workers that lack that content: a queue or an image pool often stays unchanged or is equal on all
ranks.
"""

import json
from collections.abc import Container, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor

from convoy_worker.distributed.peers import Peers
from convoy_worker.distributed.plan import Operation
from convoy_worker.tensors.copying import Packer, without
from convoy_worker.tensors.gpu import Downloads, Hasher, finish_digest, hash_length
from convoy_worker.tensors.packing import (
    DTYPE_NAMES,
    Tensors,
    flat_bytes,
    pack_text,
    unpack_text,
    words_for,
)

# A tensor of at least this size is large.
LARGE_BYTES = 1 << 16
# How much a rank's packed tensors may grow in one step without further all-reduces. Their JSON
# varies in length with the numbers in it.
GROWTH_WORDS = 64

# The [key, dtype, shape] of each large tensor, by name. A key ends with the size in bytes.
Descriptions = dict[str, list[Any]]


class PrivatePart(NamedTuple):
    """One rank's private part. The bytes of its large tensors are in `Snapshot.large`."""

    # The small tensors; see `packing.pack`.
    packed: Tensor
    large: Descriptions


class OwnPart(NamedTuple):
    """The private part of one of this worker's ranks, before it is sent."""

    packed: Tensor
    large: Tensors
    # The results of `Hasher.start` for all of `large` in one vector, and its download.
    hashes: Tensor
    downloaded_hashes: Tensor

    def describe_large(self) -> Descriptions:
        """Call this only once the download is complete."""
        sizes = [(tensor.device, tensor.nbytes) for tensor in self.large.values()]
        keys = keys_of(self.downloaded_hashes, sizes)
        return {
            name: [key, DTYPE_NAMES[tensor.dtype], list(tensor.shape)]
            for key, (name, tensor) in zip(keys, self.large.items(), strict=True)
        }

    def is_like(self, previous: PrivatePart) -> bool:
        """Whether `gather_alike` can send this part."""
        if len(self.packed) > len(previous.packed) + GROWTH_WORDS:
            return False
        own = [
            (name, DTYPE_NAMES[tensor.dtype], list(tensor.shape), tensor.device)
            for name, tensor in self.large.items()
        ]
        expected = [
            (name, dtype, shape, self.packed.device)
            for name, (_, dtype, shape) in previous.large.items()
        ]
        return own == expected


class Splitter:
    """Turns a rank's private tensors into an `OwnPart`, without waiting for the GPU."""

    def __init__(self, device: torch.device) -> None:
        self.device = device
        self.packer = Packer(device)
        self.hasher = Hasher()

    def split(self, tensors: Tensors, downloads: Downloads) -> OwnPart:
        large = {name: tensor for name, tensor in tensors.items() if tensor.nbytes >= LARGE_BYTES}
        parts = [self.hasher.start(tensor.device, [tensor]) for tensor in large.values()]
        if parts:
            hashes = torch.cat([part.to(self.device, non_blocking=part.is_cpu) for part in parts])
        else:
            hashes = torch.empty(0, dtype=torch.int64, device=self.device)
        packed = self.packer.pack(without(tensors, large))
        return OwnPart(packed, large, hashes, downloads.add(hashes))


def gather(
    own: dict[int, OwnPart],
    previous: Sequence[PrivatePart | None],
    peers: Peers,
    downloads: Downloads,
) -> dict[int, PrivatePart]:
    """Returns the parts of all present ranks, and waits for `downloads`. `previous` has the part of
    each of the job's ranks after the previous step.
    """
    known = {rank: part for rank, part in enumerate(previous) if part}
    # Before the first step, each worker has only the part of its own rank 0, whose size may differ
    # from that on other workers. With a single rank, that case can't be recognised.
    is_known_to_all = len(known) == len(previous) > 1
    if is_known_to_all:
        parts = gather_alike(own, {rank: known[rank] for rank in peers.ranks}, peers, downloads)
        if parts:
            return parts
    downloads.wait()
    return gather_any(own, peers)


def gather_alike(
    own: dict[int, OwnPart], previous: dict[int, PrivatePart], peers: Peers, downloads: Downloads
) -> dict[int, PrivatePart] | None:
    """Needs one all-reduce and one wait, because it takes all sizes from `previous`. Returns None
    on all workers if any part is not like its previous one.
    """
    device = peers.device
    sizes = {
        rank: [(device, size_of(key)) for key, _, _ in part.large.values()]
        for rank, part in previous.items()
    }
    # A rank's header has the length of its packed tensors, followed by its hashes.
    header_lengths = [1 + sum(hash_length(*size) for size in sizes[rank]) for rank in previous]
    capacities = [len(part.packed) + GROWTH_WORDS for part in previous.values()]
    words = torch.zeros(sum(header_lengths) + sum(capacities), dtype=torch.int64, device=device)
    all_headers, *pieces = words.split([sum(header_lengths), *capacities])
    headers = dict(zip(previous, all_headers.split(header_lengths), strict=True))
    bodies = dict(zip(previous, pieces, strict=True))
    # Each rank fills only its own header and body. One that doesn't fit leaves a length of 0.
    for rank, part in own.items():
        if part.is_like(previous[rank]):
            headers[rank][:1].fill_(len(part.packed))
            headers[rank][1:].copy_(part.hashes)
            bodies[rank][: len(part.packed)].copy_(part.packed)
    all_reduce(words, "sum", peers)
    downloaded = downloads.add(all_headers)
    downloads.wait()
    parts = {}
    for rank, header in zip(previous, downloaded.split(header_lengths), strict=True):
        length = int(header[0])
        if length <= 0:
            return None
        entries = zip(keys_of(header[1:], sizes[rank]), previous[rank].large.items(), strict=True)
        large = {name: [key, dtype, shape] for key, (name, (_, dtype, shape)) in entries}
        parts[rank] = PrivatePart(bodies[rank][:length], large)
    return parts


def gather_any(own: dict[int, OwnPart], peers: Peers) -> dict[int, PrivatePart]:
    """Gathers parts of any size, with two all-reduces."""
    vectors = {
        rank: [part.packed, pack_text(json.dumps(part.describe_large()) if part.large else "")]
        for rank, part in own.items()
    }
    gathered = peers.gather_words(vectors, 2)
    downloads = Downloads()
    texts = {rank: downloads.add(text) for rank, (_, text) in gathered.items()}
    downloads.wait()
    return {
        rank: PrivatePart(packed, json.loads(unpack_text(texts[rank]) or "{}"))
        for rank, (packed, _) in gathered.items()
    }


def keys_of(hashes: Tensor, sizes: list[tuple[torch.device, int]]) -> list[str]:
    """`sizes` has the device and the number of bytes of each hashed tensor."""
    if not sizes:
        return []
    parts = hashes.split([hash_length(*size) for size in sizes])
    return [
        f"{finish_digest(device, part)}-{size_bytes}"
        for part, (device, size_bytes) in zip(parts, sizes, strict=True)
    ]


def size_of(key: str) -> int:
    return int(key.rpartition("-")[2])


def collect_large(
    own: dict[int, OwnPart],
    gathered: dict[int, PrivatePart],
    known: Container[str],
    is_shadow: bool,
    peers: Peers,
) -> Tensors:
    """Returns the bytes of the large tensors in `gathered` whose keys are not `known`."""
    # The lowest rank that has a new tensor provides it.
    providers: dict[str, int] = {}
    for rank, part in gathered.items():
        for key, _, _ in part.large.values():
            if key not in known:
                providers.setdefault(key, rank)
    if not providers:
        return {}
    provided = {key for key, rank in providers.items() if rank in own and not is_shadow}
    own_large = {
        key: part.large[name]
        for part in own.values()
        for name, (key, _, _) in part.describe_large().items()
    }
    # The new tensors that this worker has itself. It receives the others.
    large = {key: flat_bytes(own_large[key]).clone() for key in providers if key in own_large}
    return large | exchange_missing(list(providers), large, provided, peers)


def exchange_missing(keys: list[str], own: Tensors, provided: set[str], peers: Peers) -> Tensors:
    """Exchanges the large tensors that any worker lacks, and returns those that this one lacked.
    Each key has exactly one providing worker; this one provides those in `provided`.
    """
    is_lacked = torch.tensor([key not in own for key in keys], dtype=torch.int32, device="cpu")
    all_reduce(is_lacked, "max", peers)
    sizes = {
        key: size_of(key)
        for key, is_lacked_anywhere in zip(keys, is_lacked.tolist(), strict=True)
        if is_lacked_anywhere
    }
    if not sizes:
        return {}
    lengths = [words_for(size) for size in sizes.values()]
    words = torch.zeros(sum(lengths), dtype=torch.int64, device=peers.device)
    parts = {
        key: part.view(torch.uint8)[: sizes[key]]
        for key, part in zip(sizes, words.split(lengths), strict=True)
    }
    # After an abort, the keys may be wrong, and so missing from `own`.
    for key in provided.intersection(parts, own):
        parts[key].copy_(own[key])
    # Only the provider fills a part and the others leave zeros, so the sum is the provider's bytes.
    all_reduce(words, "sum", peers)
    # Copy each part, because a view would keep the whole buffer alive.
    return {key: part.clone() for key, part in parts.items() if key not in own}


def all_reduce(buffer: Tensor, operation: Operation, peers: Peers) -> None:
    """Waits as little as possible. After an abort the result may be wrong, but then the step's last
    all-reduce fails, and the step is not committed.
    """
    peers.submit(buffer, operation)
    if peers.runs_ahead and not buffer.is_cpu:
        peers.wait_on_gpu()
    else:
        peers.wait()

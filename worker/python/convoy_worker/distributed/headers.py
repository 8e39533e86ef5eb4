"""The *headers* by which workers check that their ranks make the same collective calls.

A header holds a hash of the call's signature. It travels in one of two forms:

- A *standalone* header is 256 int32 values, reduced with "max". After the hash it has the
  *magnitudes* (largest absolute values) of any tensors to be summed in fixed point.
- A *frame* is a vector of int64, reduced with "sum": the call's own payload, and then the hash.
"""

import functools
import hashlib
import struct

import torch
from torch import Tensor

from convoy_worker.distributed.plan import Reduction

# In both forms, the hash fills this many int32 values.
HASH_WORDS = 4
MAX_MAGNITUDES = 252
# The same space in a frame, in int64 values.
FRAME_HASH_WORDS = 2
# The hash of a frame is short enough that its sum over all workers can't overflow.
FRAME_HASH_BYTES = 6
# How many signatures keep their tensors on the device.
CACHED_SIGNATURES = 4096

CPU = torch.device("cpu")


def standalone_reduction(device: torch.device) -> Reduction:
    return Reduction(HASH_WORDS + MAX_MAGNITUDES, torch.int32, device, "max")


def frame_reduction(payload_words: int, device: torch.device) -> Reduction:
    return Reduction(payload_words + FRAME_HASH_WORDS, torch.int64, device, "sum")


class Header:
    """A buffer for the all-reduce `reduction`, with the hash of `signature` and otherwise zeros."""

    def __init__(self, signature: str, reduction: Reduction) -> None:
        self.signature = signature
        self.operation = reduction.operation
        if reduction.operation == "max":
            self.buffer = standalone_template(signature, reduction.device).clone()
            self.hash = self.buffer[:HASH_WORDS]
        else:
            self.buffer = reduction.zeros()
            # The hash comes last, so that the payload is aligned as in a buffer of its own.
            self.hash = self.buffer[-FRAME_HASH_WORDS:]
            self.hash.copy_(frame_template(signature, reduction.device))

    def hash_words(self) -> Tensor:
        return self.hash.view(torch.int32)

    def payload(self) -> Tensor:
        return self.buffer[:-FRAME_HASH_WORDS]

    def magnitudes(self, count: int) -> Tensor:
        """A view of the first magnitudes. They are reduced as int32: non-negative floats have the
        same order as their bit patterns, and `ABSENT` is also negative as an int32.
        """
        return self.buffer[HASH_WORDS : HASH_WORDS + count].view(torch.float32)

    def shows_agreement(self, words: list[int]) -> bool:
        """Whether all workers sent the same signature. `words` are the reduced `hash_words`."""
        if self.operation == "max":
            return words == standalone_hash(self.signature)
        total, workers = struct.unpack("2q", struct.pack("4i", *words))
        return workers > 0 and total == workers * frame_hash(self.signature)


def read_gpu_hashes(headers: list[Header]) -> list[list[int]]:
    """The `hash_words` of those headers that are on the GPU, with a single wait for it."""
    hashes = [header.hash_words() for header in headers if not header.buffer.is_cpu]
    return torch.stack(hashes).tolist() if hashes else []


@functools.lru_cache(CACHED_SIGNATURES)
def standalone_hash(signature: str) -> list[int]:
    """Two words and their complements, so that a maximum yields both the largest and the smallest
    hash. If those differ, every worker sees that its words have changed.
    """
    first, second = struct.unpack("2i", hashlib.blake2b(signature.encode(), digest_size=8).digest())
    return [first, ~first, second, ~second]


@functools.lru_cache(CACHED_SIGNATURES)
def frame_hash(signature: str) -> int:
    digest = hashlib.blake2b(signature.encode(), digest_size=FRAME_HASH_BYTES).digest()
    return int.from_bytes(digest, "little")


@functools.lru_cache(CACHED_SIGNATURES)
def standalone_template(signature: str, device: torch.device) -> Tensor:
    """Cached, because an upload would wait for the GPU."""
    words = standalone_hash(signature) + [0] * MAX_MAGNITUDES
    return torch.tensor(words, dtype=torch.int32, device=device)


@functools.lru_cache(CACHED_SIGNATURES)
def frame_template(signature: str, device: torch.device) -> Tensor:
    """The hash, and a 1 that counts the workers."""
    return torch.tensor([frame_hash(signature), 1], dtype=torch.int64, device=device)

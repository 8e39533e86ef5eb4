"""Hashes and reads GPU tensors efficiently: each function synchronizes with the GPU only once, and
hashing does not copy the tensors to the host. A *word* is an int64.
"""

from collections.abc import Iterable, Iterator
from typing import Any

import torch
from torch import Tensor

from convoy_worker.tensors.packing import WORD_BYTES, digest, flat_bytes

# Limits the temporary memory. Hashing a chunk takes five times its size.
CHUNK_BYTES = 16 << 20
# The constants of SplitMix64, as signed numbers.
GOLDEN_RATIO = -0x61C8864680B583EB
MIXERS = ((30, -0x40A7B892E31B1A47), (27, -0x6B2FB644ECCEEE15))


def word_chunks(tensors: Iterable[Tensor], device: torch.device) -> Iterator[Tensor]:
    """Concatenates the bytes of the tensors on `device`, padding each tensor to whole words, and
    yields them in chunks. Every chunk but the last has `CHUNK_BYTES`.
    """
    zeros = torch.zeros(WORD_BYTES, dtype=torch.uint8, device=device)
    parts: list[Tensor] = []
    free_bytes = CHUNK_BYTES
    for tensor in tensors:
        padding_bytes = -tensor.nbytes % WORD_BYTES
        # `rest` is what has yet to go into a chunk: of the tensor's bytes, then of its padding.
        for rest in (flat_bytes(tensor), zeros[:padding_bytes]):
            while len(rest):
                parts.append(rest[:free_bytes].to(device, non_blocking=True))
                rest = rest[free_bytes:]
                free_bytes -= len(parts[-1])
                if not free_bytes:
                    yield torch.cat(parts).view(torch.int64)
                    parts = []
                    free_bytes = CHUNK_BYTES
    if parts:
        yield torch.cat(parts).view(torch.int64)


def digest_on(device: torch.device, tensors: Iterable[Tensor]) -> str:
    """Like `digest`, but a GPU first reduces each chunk to one word, so the result differs from a
    CPU's for the same data.
    """
    if device.type == "cpu":
        return digest(tensors)
    keys = None
    sums = []
    for chunk in word_chunks(tensors, device):
        values = chunk.view(torch.int32)
        # The first chunk is the longest, so its keys suffice for all chunks.
        if keys is None:
            keys = odd_keys(len(values), device)
        # The sum wraps around modulo 2^64. Because the keys are odd, changing any single value
        # changes the sum.
        sums.append((values * keys[: len(values)]).sum())
    return digest([torch.stack(sums)] if sums else [])


def odd_keys(count: int, device: torch.device) -> Tensor:
    """Returns `count` fixed pseudo-random odd multipliers."""
    keys = torch.arange(1, count + 1, dtype=torch.int64, device=device).mul_(GOLDEN_RATIO)
    for shift, factor in MIXERS:
        keys.bitwise_xor_(keys >> shift).mul_(factor)
    return keys.bitwise_xor_(keys >> 31).bitwise_or_(1)


def read_vectors(vectors: list[Tensor]) -> list[list[Any]]:
    """The values of the vectors, which may be on the host or the GPU."""
    if all(vector.is_cpu for vector in vectors):
        return [vector.tolist() for vector in vectors]
    copies = [vector.to("cpu", non_blocking=True) for vector in vectors]
    torch.cuda.current_stream().synchronize()
    return [copy.tolist() for copy in copies]

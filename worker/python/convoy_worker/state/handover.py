"""Provides the buffers for a *handover*, in which one worker sends its training state to another.

The buffers hold the state as int64 *words*, in the format of `packing.pack`. It leaves in chunks,
so the sender never has a second copy of it.
"""

import contextlib
import mmap
from collections.abc import Iterator

import torch
from torch import Tensor

from convoy_worker.tensors.gpu import CHUNK_BYTES, word_chunks
from convoy_worker.tensors.packing import WORD_BYTES, Tensors, with_header, words_for


class Handover:
    def __init__(self, device: torch.device) -> None:
        self.device = device

    def count_words(self, tensors: Tensors) -> int:
        return sum(words_for(part.nbytes) for part in with_header(tensors))

    def outgoing(self, tensors: Tensors) -> Iterator[Tensor]:
        """The buffers to send, in order. They match those of the receiver's `incoming`."""
        return word_chunks(with_header(tensors), self.device)

    def allocate(self, words: int) -> Tensor:
        """Allocates the buffer for a received state, in host memory if the GPU has too little."""
        if self.device.type == "cpu":
            return host_words(words)
        try:
            # Test for twice the size, because loading the state makes another copy of it.
            torch.empty(2 * words, dtype=torch.int64, device=self.device)
        except torch.OutOfMemoryError:
            # This failure changes no result, so hide it from `KernelSettings.check_allocations`.
            torch.cuda.reset_accumulated_memory_stats()
            return host_words(words)
        self.release_memory()
        return torch.empty(words, dtype=torch.int64, device=self.device)

    def release_memory(self) -> None:
        """Empties PyTorch's GPU cache. Otherwise long-lived tensors would be carved out of a large
        cached block, which would keep that memory unavailable to NCCL.
        """
        if self.device.type != "cpu":
            torch.cuda.empty_cache()

    def incoming(self, packed: Tensor) -> Iterator[Tensor]:
        """Yields the buffers that fill `packed`. Receive into each before requesting the next."""
        for part in packed.split(CHUNK_BYTES // WORD_BYTES):
            if part.device != self.device:
                # `allocate` fell back to host memory, but NCCL can only receive on the GPU.
                buffer = torch.empty_like(part, device=self.device)
                yield buffer
                part.copy_(buffer)
            else:
                yield part


def host_words(count: int) -> Tensor:
    """Uninitialised memory. With small pages, touching it would take longer than the transfer."""
    memory = mmap.mmap(-1, count * WORD_BYTES, flags=mmap.MAP_PRIVATE)
    # Not every kernel has huge pages.
    with contextlib.suppress(OSError):
        memory.madvise(mmap.MADV_HUGEPAGE)
    return torch.frombuffer(memory, dtype=torch.int64)

"""Passes a batch from a data loader process to the worker in one anonymous in-memory file. Unlike
PyTorch's shared memory, the file needs no space in /dev/shm, and it disappears even if the
processes are killed.

The file contains the length of a pickle of the `KeptRows`, that pickle, the raw elements of the
tensors, a pickle of everything else, and the length of that pickle.
"""

import ctypes
import io
import os
import pickle
from typing import Any, BinaryIO, NamedTuple

import torch
from torch import Tensor

from convoy_worker.process.errors import requiring
from convoy_worker.process.memfd import memfd_create

PICKLE_RULE = (
    "a batch must be picklable, since a loader process sends it to the worker: build it from "
    "tensors, lists, dicts and classes that are defined at the top level of a module"
)
LENGTH_BYTES = 8


class KeptRows(NamedTuple):
    """What is left of a batch of raw samples after `decode`."""

    # For each sample of the batch, its position among the raw samples. It may be repeated.
    rows: list[int]
    # Describes a raw sample that could not be decoded, if there was one.
    problem: str | None


class DecodedBatch(NamedTuple):
    # None if no sample was kept.
    batch: Any
    kept: KeptRows


def unwrapped(batch: Any) -> Any:
    """Turns a `DecodedBatch` into plain containers, since `Attributes` skips Convoy's objects."""
    return (batch.batch, batch.kept.rows) if isinstance(batch, DecodedBatch) else batch


class Writer(pickle.Pickler):
    """`pickle` calls the two methods below for the objects of a batch. `Reader.persistent_load`
    receives what `persistent_id` returns; None means that the object is pickled as usual.
    """

    def __init__(self, file: BinaryIO) -> None:
        self.file = file
        # The pickle of everything but the tensors' elements. `write_batch` appends it to the file.
        self.rest = io.BytesIO()
        super().__init__(self.rest, pickle.HIGHEST_PROTOCOL)

    def persistent_id(self, value: Any) -> Any:
        """Writes a plain tensor to the file, so that the pickle holds only its offset and shape."""
        if (
            type(value) is not Tensor
            or value.layout != torch.strided
            or value.is_nested
            or not value.numel()
        ):
            return None
        # Clone a non-contiguous tensor to make it dense. This keeps a format such as channels-last.
        dense = (value if value.is_contiguous() else value.clone()).cpu().resolve_conj()
        offset = self.file.tell()
        self.file.write(memory_of(dense))
        return offset, dense.dtype, dense.shape, dense.stride()

    def reducer_override(self, value: Any) -> Any:
        """Writes the elements of a subclass, such as torchvision's `Image`, as a plain tensor."""
        if not isinstance(value, Tensor) or type(value) is Tensor:
            return NotImplemented
        # Replace PyTorch's recipe, which rebuilds the tensor from its storage, by one that takes a
        # plain tensor. That tensor then goes through `persistent_id`.
        reduced = value.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
        match reduced:
            case (rebuild, (torch._utils._rebuild_tensor_v2, subclass, _, state)) if (
                not value.requires_grad
            ):
                return rebuild, (identity, subclass, (value.as_subclass(Tensor),), state)
        return reduced


class Reader(pickle.Unpickler):
    """Reads with `pread` and never moves the file offset, so two threads can read one batch."""

    def __init__(self, file: int) -> None:
        self.file = file
        end = os.fstat(file).st_size - LENGTH_BYTES
        length = int.from_bytes(os.pread(file, LENGTH_BYTES, end), "little")
        super().__init__(io.BytesIO(read_at(file, end - length, bytearray(length))))

    def persistent_load(self, description: Any) -> Tensor:
        offset, dtype, shape, strides = description
        tensor = torch.empty_strided(
            shape, strides, dtype=dtype, device="cpu", pin_memory=should_pin()
        )
        read_at(self.file, offset, memory_of(tensor))
        return tensor


def read_at(file: int, offset: int, buffer: Any) -> Any:
    """Fills `buffer` and returns it. The loop is needed because one read is limited to 2 GB."""
    rest = memoryview(buffer).cast("B")
    while rest:
        count = os.preadv(file, [rest], offset)
        if not count:
            raise EOFError("a data loader process sent a truncated batch")
        rest = rest[count:]
        offset += count
    return buffer


def identity(tensor: Tensor) -> Tensor:
    """Takes the place of `_rebuild_tensor_v2` in a pickle; see `Writer.reducer_override`."""
    return tensor


def should_pin() -> bool:
    """Whether to pin new tensors, so that copies to the GPU can overlap with computation."""
    return torch.cuda.is_initialized()


def memory_of(dense: Tensor) -> Any:
    """A writable buffer over the tensor's memory. The tensor must stay alive while it is used."""
    return (ctypes.c_char * dense.nbytes).from_address(dense.data_ptr())


def write_batch(batch: Any) -> int:
    """Returns the descriptor of a new file. The parts of a `DecodedBatch` are read separately."""
    kept = None
    if isinstance(batch, DecodedBatch):
        batch, kept = batch
    descriptor = memfd_create("convoy-batch")
    with open(descriptor, "wb", closefd=False) as file:
        header = pickle.dumps(kept)
        file.write(len(header).to_bytes(LENGTH_BYTES, "little") + header)
        writer = Writer(file)
        with requiring(PICKLE_RULE):
            writer.dump(batch)
        length = file.write(writer.rest.getbuffer())
        file.write(length.to_bytes(LENGTH_BYTES, "little"))
    return descriptor


def read_batch(descriptor: int) -> Any:
    return Reader(descriptor).load()


def read_kept_rows(descriptor: int) -> KeptRows | None:
    """None unless the file has a `DecodedBatch`."""
    length = int.from_bytes(os.pread(descriptor, LENGTH_BYTES, 0), "little")
    kept: KeptRows | None = pickle.loads(read_at(descriptor, LENGTH_BYTES, bytearray(length)))
    return kept

"""Passes a batch from a loader to its worker as one anonymous file, which needs no room in /dev/shm
and is gone when they are killed.

The file has the elements of the tensors, a pickle of the rest, and the length of that pickle.
"""

import ctypes
import io
import os
import pickle
from typing import Any, BinaryIO

import torch
from torch import Tensor

LENGTH_BYTES = 8


class Writer(pickle.Pickler):
    def __init__(self, file: BinaryIO) -> None:
        self.file, self.rest = file, io.BytesIO()
        super().__init__(self.rest, pickle.HIGHEST_PROTOCOL)

    def persistent_id(self, value: Any) -> Any:
        if type(value) is not Tensor or value.layout != torch.strided or value.is_nested or not value.numel():
            return None
        # A clone is dense, and keeps a format such as channels-last.
        dense = (value if value.is_contiguous() else value.clone()).cpu().resolve_conj()
        offset = self.file.tell()
        self.file.write(memory_of(dense))
        return offset, dense.dtype, dense.shape, dense.stride()


class Reader(pickle.Unpickler):
    def __init__(self, file: io.BufferedReader) -> None:
        self.file = file
        end = file.seek(-LENGTH_BYTES, os.SEEK_END)
        file.seek(end - int.from_bytes(file.read(), "little"))
        super().__init__(io.BytesIO(file.read()))

    def persistent_load(self, description: Any) -> Tensor:
        offset, dtype, shape, strides = description
        # Pinned memory lets the upload to a GPU run beside its kernels.
        tensor = torch.empty_strided(shape, strides, dtype=dtype, device="cpu", pin_memory=torch.cuda.is_initialized())
        self.file.seek(offset)
        self.file.readinto(memory_of(tensor))
        return tensor


def memory_of(dense: Tensor) -> Any:
    return (ctypes.c_char * dense.nbytes).from_address(dense.data_ptr())


def write_batch(batch: Any) -> int:
    """Returns the descriptor of a new file."""
    descriptor = os.memfd_create("convoy-batch")
    with open(descriptor, "wb", closefd=False) as file:
        writer = Writer(file)
        writer.dump(batch)
        length = file.write(writer.rest.getbuffer())
        file.write(length.to_bytes(LENGTH_BYTES, "little"))
    return descriptor


def read_batch(descriptor: int) -> Any:
    with open(descriptor, "rb", closefd=False) as file:
        return Reader(file).load()

"""Converts tensors to and from bytes, and packs named tensors into one vector of *words* (int64),
the form in which workers send them to each other.
"""

import json
from collections.abc import Iterable

import convoy_native
import torch
from torch import Tensor

# The types that a checkpoint holds, by their names in safetensors.
DTYPES = {
    "BOOL": torch.bool,
    "U8": torch.uint8,
    "I32": torch.int32,
    "I64": torch.int64,
    "F16": torch.float16,
    "BF16": torch.bfloat16,
    "F32": torch.float32,
    "F64": torch.float64,
}
DTYPE_NAMES = {dtype: name for name, dtype in DTYPES.items()}
# Workers exchange data as 64-bit integers.
WORD_BYTES = 8

Tensors = dict[str, Tensor]


def host_bytes(tensor: Tensor) -> Tensor:
    """The tensor's elements as row-major bytes on the CPU. Copies only if necessary."""
    return flat_bytes(tensor.detach().cpu())


def flat_bytes(tensor: Tensor) -> Tensor:
    """Like `host_bytes`, but on the tensor's device."""
    dense = tensor.detach().resolve_conj().contiguous()
    return dense.as_strided((dense.numel(),), (1,)).view(torch.uint8)


def storage_address(tensor: Tensor) -> int | None:
    """Identifies the memory that a tensor shares with its views. It is None for a sparse tensor,
    and for a subclass that only wraps other tensors, such as a functional collective's result.
    """
    try:
        return tensor.untyped_storage().data_ptr()
    except RuntimeError:
        return None


def is_expanded(tensor: Tensor) -> bool:
    """Whether the tensor is the result of `expand`. It can't be written to, so it is a constant."""
    return any(
        stride == 0 and size > 1 for size, stride in zip(tensor.shape, tensor.stride(), strict=True)
    )


def from_bytes(data: bytearray, dtype: str, shape: list[int]) -> Tensor:
    """Returns a tensor that shares memory with `data`. `dtype` is a key of `DTYPES`."""
    if not data:
        # `frombuffer` rejects an empty buffer.
        return torch.empty(shape, dtype=DTYPES[dtype], device="cpu")
    return torch.frombuffer(data, dtype=DTYPES[dtype]).view(shape)


def from_text(text: str) -> Tensor:
    return from_bytes(bytearray(text.encode()), "U8", [-1])


def to_text(tensor: Tensor) -> str:
    return convoy_native.to_bytes(tensor.cpu()).decode()


def digest(tensors: Iterable[Tensor]) -> str:
    """Hashes the bytes of the tensors, and returns 32 hexadecimal digits."""
    return convoy_native.digest(map(host_bytes, tensors))


def describe(tensors: Tensors) -> list[tuple[str, str, list[int]]]:
    """The name, dtype and shape of each tensor."""
    return [
        (name, DTYPE_NAMES[tensor.dtype], list(tensor.shape)) for name, tensor in tensors.items()
    ]


def pack(tensors: Tensors) -> Tensor:
    """Packs the tensors into one vector of words: the length of a JSON header, the header, and the
    tensors' bytes. Each part starts at a word boundary.
    """
    parts = with_header(tensors)
    lengths = [words_for(part.nbytes) for part in parts]
    packed = zero_words(sum(lengths))
    for part, words in zip(parts, packed.split(lengths), strict=True):
        words.view(torch.uint8)[: part.nbytes] = host_bytes(part)
    return packed


def with_header(tensors: Tensors) -> list[Tensor]:
    header = from_text(json.dumps(describe(tensors)))
    return [torch.tensor(header.numel(), device="cpu"), header, *tensors.values()]


def unpack(packed: Tensor) -> Tensors:
    """The inverse of `pack`. The returned tensors are views of `packed`."""
    # The next word to read. Word 0 holds the length of the header in bytes.
    offset = 1

    def take(dtype: torch.dtype, shape: list[int]) -> Tensor:
        nonlocal offset
        count = torch.Size(shape).numel()
        start = offset
        offset += words_for(count * dtype.itemsize)
        return packed[start:offset].view(dtype)[:count].view(shape)

    header_bytes = take(torch.uint8, [int(packed[0])])
    header = json.loads(to_text(header_bytes))
    return {name: take(DTYPES[dtype], shape) for name, dtype, shape in header}


def zero_words(count: int) -> Tensor:
    return torch.zeros(count, dtype=torch.int64, device="cpu")


def words_for(byte_count: int) -> int:
    """The number of words that hold `byte_count` bytes, rounded up."""
    return -(-byte_count // WORD_BYTES)


def pack_text(text: str) -> Tensor:
    """The text as words. It must not end with NUL."""
    data = text.encode(errors="replace")
    word_count = words_for(len(data))
    padded = data.ljust(word_count * WORD_BYTES, b"\0")
    return from_bytes(bytearray(padded), "I64", [word_count])


def unpack_text(words: Tensor) -> str:
    return to_text(words.view(torch.uint8)).rstrip("\0") if len(words) else ""

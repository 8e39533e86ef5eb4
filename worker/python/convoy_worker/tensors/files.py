"""Reads and writes files in the format of safetensors, a package that a script may not have."""

import json
from pathlib import Path

import convoy_native

from convoy_worker.tensors.packing import DTYPE_NAMES, Tensors, from_bytes, host_bytes

# A file starts with the length of its JSON header, which the tensors' bytes follow.
LENGTH_BYTES = 8
METADATA = "__metadata__"


def read_tensors(path: Path, prefix: str = "") -> Tensors:
    """The tensors whose names start with `prefix`."""
    tensors = {}
    with path.open("rb") as file:
        header_bytes = int.from_bytes(file.read(LENGTH_BYTES), "little")
        for name, entry in json.loads(file.read(header_bytes)).items():
            if name == METADATA or not name.startswith(prefix):
                continue
            start, end = entry["data_offsets"]
            content = bytearray(end - start)
            file.seek(LENGTH_BYTES + header_bytes + start)
            file.readinto(content)
            tensors[name] = from_bytes(content, entry["dtype"], entry["shape"])
    return tensors


def write_tensors(path: Path, tensors: Tensors) -> None:
    # With the widest types first, every tensor is aligned.
    ordered = sorted(tensors.items(), key=lambda item: -item[1].itemsize)
    entries: dict[str, object] = {METADATA: {"format": "pt"}}
    offset = 0
    for name, tensor in ordered:
        entries[name] = {
            "dtype": DTYPE_NAMES[tensor.dtype],
            "shape": list(tensor.shape),
            "data_offsets": [offset, offset + tensor.nbytes],
        }
        offset += tensor.nbytes
    header = json.dumps(entries).encode()
    header += b" " * (-len(header) % LENGTH_BYTES)
    with path.open("wb") as file:
        file.write(len(header).to_bytes(LENGTH_BYTES, "little") + header)
        for _, tensor in ordered:
            file.write(convoy_native.to_bytes(host_bytes(tensor)))

"""The tensors of a network, and the file that holds them."""
from __future__ import annotations

import json
from pathlib import Path

import torch
from torch import Tensor

from .problems import refuse
from .tasks import Json

STORED = {torch.bool: "BOOL", torch.uint8: "U8", torch.int32: "I32", torch.int64: "I64", torch.float16: "F16", torch.bfloat16: "BF16",
          torch.float32: "F32", torch.float64: "F64"}


def write(path: Path, tensors: dict[str, Tensor], description: Json, lines: Json) -> None:
    """A safetensors file; `convoy` checks it and puts it in its place."""
    unknown = [f"{name} ({tensor.dtype})" for name, tensor in tensors.items() if tensor.dtype not in STORED]
    if unknown:
        refuse(f"exported models don't support the dtype of tensor {unknown[0]}")
    header: dict[str, Json] = {"__metadata__": {"format": "pt", "convoy_network": json.dumps(description, separators=(",", ":"))}}
    header["__metadata__"]["convoy_source_lines_1"] = json.dumps(lines, separators=(",", ":"))
    offset = 0
    for name, tensor in tensors.items():
        end = offset + tensor.numel() * tensor.element_size()
        header[name] = {"dtype": STORED[tensor.dtype], "shape": list(tensor.shape), "data_offsets": [offset, end]}
        offset = end
    text = json.dumps(header, separators=(",", ":")).encode()
    text += b" " * (-len(text) % 8)
    with path.open("wb") as file:
        file.write(len(text).to_bytes(8, "little") + text)
        for tensor in tensors.values():
            content = bytearray(tensor.numel() * tensor.element_size())
            if content:
                torch.frombuffer(content, dtype=torch.uint8).copy_(tensor.detach().contiguous().reshape(-1).view(torch.uint8))
            file.write(content)

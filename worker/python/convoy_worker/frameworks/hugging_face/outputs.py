"""Converts the predictions and metrics of a Hugging Face `Trainer` to values that Convoy stores."""

from collections.abc import Mapping
from typing import Any

import torch


def copy_to_host(value: Any) -> Any:
    """Copies nested tensors to the CPU, and turns mappings into dicts that workers can exchange."""
    if isinstance(value, Mapping):
        return {key: copy_to_host(item) for key, item in value.items()}
    if isinstance(value, tuple):
        return tuple(map(copy_to_host, value))
    if isinstance(value, list):
        return list(map(copy_to_host, value))
    return value.to("cpu", copy=True) if isinstance(value, torch.Tensor) else value


def is_number(value: Any) -> bool:
    return isinstance(value, int | float) or getattr(value, "shape", None) in ((), (1,))

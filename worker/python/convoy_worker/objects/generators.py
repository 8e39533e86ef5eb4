"""Reads and sets the states of the random generators of torch, `random` and NumPy. The modules
`random` and `numpy.random` stand for their global generators.
"""

import json
from typing import Any

import torch


def get_state(generator: Any) -> Any:
    if hasattr(generator, "getstate"):
        return generator.getstate()
    if not hasattr(generator, "get_state"):
        return generator.bit_generator.state
    is_numpy = hasattr(generator, "standard_normal")
    return generator.get_state(legacy=False) if is_numpy else generator.get_state()


def set_state(generator: Any, state: Any) -> None:
    if hasattr(generator, "setstate"):
        generator.setstate(state)
    elif hasattr(generator, "set_state"):
        generator.set_state(state)
    else:
        generator.bit_generator.state = state


def state_bytes(generator: Any) -> bytes:
    state = get_state(generator)
    if isinstance(state, torch.Tensor):
        return bytes(state.tolist())
    return json.dumps(state, default=lambda array: array.tolist()).encode()

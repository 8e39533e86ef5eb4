"""Loads a `state_dict` with *derived* entries, which are neither parameters nor buffers.

A module may save such entries, but reject them when it is loaded. The 4-bit layers of bitsandbytes
(QLoRA) do that with their quantization constants.
"""

from typing import Any

import torch
from torch import Tensor, nn

from convoy_worker.process.errors import Code, ScriptError, list_names
from convoy_worker.state.encoding import Encoder
from convoy_worker.tensors.packing import digest


def load_state_dict(model: nn.Module, entries: dict[str, Any], prefix: str) -> None:
    """`entries` has the keys of the model's own `state_dict`. Errors name them with `prefix`."""
    rejected = load_accepted_entries(model, entries)
    if rejected:
        load_derived_entries(model, entries, prefix)


def load_accepted_entries(model: nn.Module, entries: dict[str, Any]) -> list[str]:
    """Returns the keys that the model has rejected."""
    rejected: list[str] = []
    if isinstance(model, torch.jit.ScriptModule):
        # It supports no hooks, and has no derived entries.
        model.load_state_dict(entries)
        return rejected

    def take_rejected(_module: nn.Module, keys: Any) -> None:
        rejected.extend(keys.unexpected_keys)
        keys.unexpected_keys.clear()

    # Unlike `strict=False`, a hook still reports missing keys, and needs nothing from a model that
    # overrides `load_state_dict`.
    with model.register_load_state_dict_post_hook(take_rejected):
        model.load_state_dict(entries)
    return rejected


def load_derived_entries(model: nn.Module, stored: dict[str, Any], prefix: str) -> None:
    """These are usually constants. If one differs, as after quantizing on other hardware, writes to
    the tensor in the `state_dict`. That works if it is the module's own tensor and not a copy.
    """
    differing = differing_derived_entries(model, stored)
    if not differing:
        return
    for name, value in differing.items():
        if isinstance(value, Tensor):
            value.detach().copy_(stored[name])
    names = [prefix + name for name in differing_derived_entries(model, stored)]
    if names:
        raise ScriptError(
            f"the saved state has other values of {list_names(names)}, which the model's "
            "state_dict() returns but its load_state_dict() does not accept",
            hint=[
                (
                    "if training changes them, keep them in buffers, or in get_extra_state() and "
                    "set_extra_state()"
                ),
                "if they come from quantizing a model, load weights that are already quantized",
            ],
            code=Code.UNSAVED_STATE,
        )


def differing_derived_entries(model: nn.Module, stored: dict[str, Any]) -> dict[str, Any]:
    registered = {id(tensor) for tensor in (*model.parameters(), *model.buffers())}
    return {
        name: value
        for name, value in model.state_dict(keep_vars=True).items()
        if id(value) not in registered and digest_of(value) != digest_of(stored[name])
    }


def digest_of(value: Any) -> str:
    return digest([value] if isinstance(value, Tensor) else Encoder(value).tensors.values())

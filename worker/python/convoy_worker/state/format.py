"""The stored format of a script's training state, and the checks that a stored state fits a script.

A state is a dict of named tensors: the model's `state_dict` as `model.*`, and everything else as
`state.*`.
"""

import json
from typing import Any

from torch import Tensor, nn

from convoy_worker.process.errors import Code, ScriptError, StateMismatch, list_names
from convoy_worker.state.derived_entries import load_state_dict
from convoy_worker.state.encoding import JSON_NAME
from convoy_worker.state.quantizers import is_quantizer_statistic
from convoy_worker.tensors.packing import DTYPE_NAMES, Tensors, to_text

# The format without ranks, which `loss.state` writes. Increment a version when its content changes;
# stored checkpoints must stay readable.
VERSION = 1
# The format with ranks, which `ranks.snapshot` writes.
RANKS_VERSION = 2
MODEL_PREFIX = "model."


def load_entries(model: nn.Module, prefix: str, tensors: Tensors, extra: dict[str, Any]) -> None:
    """Loads the model's `state_dict`, whose names have `prefix` in `tensors` and in `extra`.
    `extra` holds the entries that are not tensors.
    """
    # Start from the model's own state_dict, because it also carries the modules' version metadata.
    entries = model.state_dict()
    for name, value in entries.items():
        if not isinstance(value, Tensor):
            entries[name] = extra[prefix + name]
            continue
        entries[name] = tensors[MODEL_PREFIX + prefix + name]
        if name.endswith("_extra_state"):
            # `load_state_dict` passes extra state to the module without copying it.
            entries[name] = entries[name].to(value.device, copy=True)
        elif entries[name].shape != value.shape and is_quantizer_statistic(name, entries):
            model.state_dict(keep_vars=True)[name].resize_(entries[name].shape)
    load_state_dict(model, entries, prefix)


def stored_entries(tensors: Tensors) -> dict[str, Any]:
    """The top level of a state's JSON. Only its numbers and strings need no `Decoder`."""
    if JSON_NAME not in tensors:
        raise StateMismatch("can't restore this checkpoint: it was not saved by a Python script")
    # `Encoder` stores a dict as ["dict", [[key, value], ...]].
    _, entries = json.loads(to_text(tensors[JSON_NAME]))
    return dict(entries)


def is_loss_form(tensors: Tensors) -> bool:
    return bool(stored_entries(tensors)["version"] == VERSION)


def check_version(tensors: Tensors, version: int) -> None:
    stored = stored_entries(tensors)["version"]
    if stored > RANKS_VERSION:
        raise StateMismatch(
            f"the saved state has format version {stored}, but this worker reads up to "
            f"{RANKS_VERSION}",
            hint="upgrade Convoy",
        )
    if stored != version:
        raise StateMismatch(
            "the checkpoint was saved with a different python.form or python.ranks setting",
            hint="use the original settings",
        )


def check_dtypes(weights: Tensors) -> None:
    for name, tensor in weights.items():
        if tensor.dtype not in DTYPE_NAMES:
            raise ScriptError(
                f"{name} is {tensor.dtype}, which checkpoints can't hold",
                hint=f"use one of {', '.join(map(str, DTYPE_NAMES))}",
                code=Code.UNSUPPORTED_FEATURE,
            )


def check_shapes(own: Tensors, stored: Tensors, function: str = "model()") -> None:
    """`function` is the script's function that builds the model, for the message."""
    names = sorted(own.keys() ^ stored.keys())
    if names:
        raise StateMismatch(
            "state_dict keys differ between the saved state and the script's model "
            f"({list_names(names)})",
            hint=cures_for_new_tensors(names) or f"create all parameters and buffers in {function}",
        )
    for name, tensor in own.items():
        if tensor.shape != stored[name].shape and not may_change_shape(name, own):
            raise StateMismatch(
                f"{name} has the shape {list(stored[name].shape)} in the saved state, but "
                f"{list(tensor.shape)} in the script's model",
                hint="use the code and the parameters with which the state was saved",
            )


def may_change_shape(name: str, tensors: Tensors) -> bool:
    return name.endswith("_extra_state") or is_quantizer_statistic(name, tensors)


def cures_for_new_tensors(names: list[str]) -> list[str]:
    """The hints for tensors that training has added, if their names show which function did."""
    # Pruning replaces `weight` by `weight_orig` and `weight_mask`.
    if any(name.removesuffix("_orig") + "_mask" in names for name in names):
        return [
            (
                "to start pruning during training, call torch.nn.utils.prune.identity() on each "
                "such weight where you build the model, and call prune.remove() only after training"
            )
        ]
    if any("parametrizations" in name.split(".") for name in names):
        return ["register each parametrization where you build the model, and never remove it"]
    return []


def check_order(own: list[str], stored: list[str]) -> None:
    """Compares the names of the optimizer's parameters, since its state is indexed by position."""
    names = sorted(set(own) ^ set(stored))
    if names:
        raise StateMismatch(
            f"the saved optimizer and the script's optimizer differ in {list_names(names)}",
            hint="use the same optimizer class and parameters",
        )
    if own != stored:
        raise StateMismatch(
            "the order of the optimizer's parameters differs between processes",
            hint="collect them in a list, not in a set",
        )

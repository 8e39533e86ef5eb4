"""Finds the training loss and the validation loss among the values that a module logs."""

from numbers import Real
from typing import Any

from torch import Tensor

# Logged names that Convoy treats as the validation loss.
LOSS_NAMES = (
    "val_loss",
    "val/loss",
    "valid_loss",
    "valid/loss",
    "validation_loss",
    "validation/loss",
    "loss_val",
    "loss/val",
)


def metric_name(logged_name: str) -> str:
    """Convoy's name for a logged metric. The validation loss is always named "loss"."""
    return "loss" if logged_name in LOSS_NAMES else logged_name


def logged_loss(values: dict[str, Any]) -> Any:
    """The loss to report if `training_step` returns none: the logged value named "loss", or else
    the first whose name contains that word. No gradient is computed from it.
    """
    losses = {
        name: value
        for name, value in values.items()
        if "loss" in name.lower() and isinstance(value, Tensor | Real)
    }
    first_loss = next(iter(losses.values()), None)
    loss = losses.get("loss", first_loss)
    return loss.float().mean() if isinstance(loss, Tensor) else loss

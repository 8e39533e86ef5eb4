"""Finds optimizers that have a training mode and an evaluation mode, as schedule-free ones do.
Their `eval()` replaces the weights by the averaged ones, which are the result of the training.
"""

from typing import Any

from torch import nn

from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.script.terms import OWN_UPDATE_CURE

MODE_CURE = (
    "begin each step with the optimizer's train(), and end the last step of each epoch with its "
    "eval()"
)


def check_needs_no_mode(optimizer: Any) -> None:
    """For the "loss" form, in which nothing would call the optimizer's `eval()`."""
    # Accelerate's wrapper has both methods, whichever optimizer it wraps.
    if type(optimizer).__name__ == "AcceleratedOptimizer":
        optimizer = optimizer.optimizer
    has_modes = all(callable(getattr(optimizer, name, None)) for name in ("train", "eval"))
    if has_modes and not isinstance(optimizer, nn.Module):
        raise ScriptError(
            f"Convoy does not call {type(optimizer).__name__}.eval(), so evaluations and `convoy "
            "fetch` would use the training weights instead of the averaged ones",
            hint=f"{OWN_UPDATE_CURE}; {MODE_CURE}",
            code=Code.UNSUPPORTED_FEATURE,
        )

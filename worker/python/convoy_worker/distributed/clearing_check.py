"""Finds a loop that does not clear the gradients which an update has applied. PyTorch would apply
them again, but `pending_gradients` drops them at the end of a step.

`zero_grad()` leaves no trace on a dropped gradient. So after an optimizer's first update, a few of
its parameters become *witnesses*, which get a *placeholder* instead of the dropped gradient.

**Invariant:** no backward pass, update or saved state sees a placeholder. A rank that was restored
has none, and must compute the same bits.
"""

import weakref
from typing import Any

import torch
from torch import Tensor

from convoy_worker.state.optimization import parameters_of


class Witness:
    def __init__(self, parameter: Tensor, gradient: Tensor) -> None:
        self.parameter = parameter
        # Negative zeros change no sum, and clearing them in place turns them positive.
        self.placeholder = torch.full_like(gradient, -0.0)
        self.watched = gradient
        self.was_dropped = False

    def watch(self) -> None:
        if self.parameter.grad is None:
            self.parameter.grad = self.placeholder
            self.was_dropped = True
        self.watched = self.parameter.grad

    def was_cleared(self) -> bool:
        """Whether the script has cleared the gradient since `watch`. Removes the placeholder."""
        gradient = self.parameter.grad
        if gradient is not self.watched:
            return True
        has_values = bool(gradient.any())
        if gradient is not self.placeholder:
            return not has_values
        # The script has written a gradient of its own into the placeholder.
        if has_values:
            return True
        self.parameter.grad = None
        return not gradient.signbit().all()


class ClearingCheck:
    def __init__(self) -> None:
        self.checked_optimizers: weakref.WeakSet[Any] = weakref.WeakSet()
        # Those whose gradients the script has not cleared since their update.
        self.witnesses: list[Witness] = []

    def watch(self) -> None:
        """Call this when a step begins, and after a backward pass."""
        for witness in self.witnesses:
            witness.watch()

    def review(self) -> None:
        """Call this before a backward pass, and when a step ends."""
        self.witnesses = [witness for witness in self.witnesses if not witness.was_cleared()]

    def lacks_dropped_gradients(self, optimizer: Any) -> bool:
        """Whether PyTorch would now apply a gradient that was dropped. Call this before an update.
        It ends the optimizer's check.
        """
        if not self.witnesses:
            return False
        updated = set(map(id, parameters_of(optimizer)))
        own = [witness for witness in self.witnesses if id(witness.parameter) in updated]
        self.witnesses = [witness for witness in self.witnesses if witness not in own]
        uncleared = [witness for witness in own if not witness.was_cleared()]
        return any(witness.was_dropped for witness in uncleared)

    def begin(self, optimizer: Any) -> None:
        """Call this after an update. The first and the last parameter of each group are enough to
        find a module that was left out, such as the head beside a model.
        """
        if optimizer in self.checked_optimizers:
            return
        self.checked_optimizers.add(optimizer)
        for group in optimizer.param_groups:
            candidates = list(filter(has_dense_real_gradient, group["params"]))
            for parameter in dict.fromkeys(candidates[:1] + candidates[-1:]):
                self.witnesses.append(Witness(parameter, parameter.grad))

    def restart(self) -> None:
        """Call this when the rank goes back to another step."""
        if self.witnesses:
            self.witnesses = []
            self.checked_optimizers.clear()


def has_dense_real_gradient(parameter: Tensor) -> bool:
    gradient = parameter.grad
    return gradient is not None and gradient.is_floating_point() and not gradient.is_sparse

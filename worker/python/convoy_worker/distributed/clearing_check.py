"""Finds a loop that does not clear the gradients which an update has applied. PyTorch would apply
them again, but `pending_gradients` drops them at the end of a step.

`zero_grad()` leaves no trace on a dropped gradient. So after an optimizer's first update, a few of
its parameters become *witnesses*, which get a *placeholder* instead of the dropped gradient.

**Invariant:** no backward pass, average, update or saved state sees a placeholder. A rank that was
restored has none, and must compute the same bits.
"""

import contextlib
import weakref
from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor

from convoy_worker.state.optimization import parameters_of


class Witness:
    """A parameter whose applied gradient the script has not yet cleared."""

    def __init__(self, parameter: Tensor) -> None:
        assert parameter.grad is not None
        self.parameter = parameter
        # Negative zeros change no sum, and clearing them in place turns them positive.
        self.placeholder = torch.full_like(parameter.grad, -0.0)
        self.watched = parameter.grad
        self.was_dropped = False

    def start_watching(self) -> None:
        if self.parameter.grad is None:
            self.parameter.grad = self.placeholder
            self.was_dropped = True
        self.watched = self.parameter.grad

    def stop_watching(self) -> bool:
        """Removes the placeholder. Returns whether the gradient is still uncleared."""
        gradient = self.parameter.grad
        if gradient is not self.watched:
            return False
        has_values = bool(gradient.any())
        if gradient is not self.placeholder:
            return has_values
        # The script has written a gradient of its own into the placeholder.
        if has_values:
            return False
        self.parameter.grad = None
        return bool(gradient.signbit().all())

    def lacks_dropped_gradient(self) -> bool:
        """Whether the parameter has a new gradient, to which PyTorch would have added the old."""
        return self.was_dropped and self.parameter.grad is not None


class ClearingCheck:
    """Follows one rank from the job's first step until the rank is restored. A rank that joins
    later makes no check, so that the script sees the same gradients on all ranks.
    """

    def __init__(self) -> None:
        self.is_active = False
        self.checked_optimizers: weakref.WeakSet[Any] = weakref.WeakSet()
        self.witnesses: list[Witness] = []
        # Whether the running update lacks a dropped gradient.
        self.has_failed = False

    def begin_step(self, step: int) -> None:
        self.is_active |= step == 0
        self.start_watching()

    def end_step(self, optimized: list[Tensor]) -> None:
        """Forgets parameters that are not among the state's `optimized` ones, such as an input that
        each step trains anew.
        """
        self.stop_watching()
        if self.witnesses:
            ids = set(map(id, optimized))
            self.witnesses = [witness for witness in self.witnesses if id(witness.parameter) in ids]

    def end(self) -> None:
        """Call this when the rank is restored."""
        self.is_active = False
        self.witnesses = []
        self.checked_optimizers.clear()

    def start_watching(self) -> None:
        for witness in self.witnesses:
            witness.start_watching()

    def stop_watching(self) -> None:
        self.witnesses = [witness for witness in self.witnesses if witness.stop_watching()]

    @contextlib.contextmanager
    def without_placeholders(self) -> Iterator[None]:
        self.stop_watching()
        yield
        self.start_watching()

    def around_backward(self) -> contextlib.AbstractContextManager[None]:
        # Within an update, this is the pass of a closure, which may have cleared the gradients.
        self.has_failed = False
        return self.without_placeholders()

    def before_update(self, optimizer: Any) -> None:
        """Ends the check of this optimizer's parameters."""
        if not self.witnesses:
            return
        updated = set(map(id, parameters_of(optimizer)))
        others = []
        for witness in self.witnesses:
            if id(witness.parameter) not in updated:
                others.append(witness)
            elif witness.stop_watching() and witness.lacks_dropped_gradient():
                self.has_failed = True
        self.witnesses = others

    def after_update(self, optimizer: Any) -> None:
        """The first and the last parameter of each group are enough to find a module that is never
        cleared, such as the head beside a model.
        """
        if not self.is_active or optimizer in self.checked_optimizers:
            return
        self.checked_optimizers.add(optimizer)
        for group in optimizer.param_groups:
            candidates = list(filter(has_dense_real_gradient, group["params"]))
            ends = [candidates[0], candidates[-1]] if len(candidates) > 1 else candidates
            self.witnesses += map(Witness, ends)


def has_dense_real_gradient(parameter: Tensor) -> bool:
    gradient = parameter.grad
    return gradient is not None and gradient.is_floating_point() and not gradient.is_sparse

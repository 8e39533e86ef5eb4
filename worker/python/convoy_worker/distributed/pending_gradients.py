"""Saves the gradients that a script accumulates over several steps before it updates the weights.

A gradient is *pending* until an optimizer update uses it. A training loop must clear a used
gradient before its next backward pass, so only pending gradients need to be saved with the state.

To tell the two kinds apart, each update *marks* its gradients as used. The end of the step drops
the marked gradients, so no mark outlasts a step. After `zero_grad()`, a backward pass creates new
tensors, which have no mark. After `zero_grad(set_to_none=False)`, it accumulates into the marked
tensors, so `unmark_cleared` must remove their marks, or pending values would be dropped.
"""

from collections.abc import Iterable
from typing import Any

import torch
from torch import Tensor

from convoy_worker.state.optimization import parameters_of

# The name of the mark. Its value is the gradient's `_version` (torch's count of in-place changes)
# at the update. The mark is an attribute of the gradient, because keeping a reference elsewhere
# would keep it in memory after `zero_grad()`.
USED_ATTRIBUTE = "version_used_by_update"

NamedParameters = Iterable[tuple[str, Tensor]]


def mark_as_used(optimizer: Any) -> None:
    """Marks the optimizer's gradients as used. Call this after each update."""
    for parameter in parameters_of(optimizer):
        if parameter.grad is not None:
            setattr(parameter.grad, USED_ATTRIBUTE, parameter.grad._version)


def unmark_cleared(optimizer: Any) -> None:
    """Removes the mark from gradients that were cleared in place, since what the next backward pass
    adds to them is pending. Any change since the update counts as clearing. Call this before a
    backward pass, which changes the versions too.
    """
    for parameter in parameters_of(optimizer):
        gradient = parameter.grad
        if gradient is None or not hasattr(gradient, USED_ATTRIBUTE):
            continue
        if getattr(gradient, USED_ATTRIBUTE) != gradient._version:
            delattr(gradient, USED_ATTRIBUTE)


def drop_all_but_pending(parameters: NamedParameters, optimized: list[Tensor]) -> bool:
    """Drops the used gradients, and those of parameters outside `optimized`, which no update can
    use. Returns whether any gradient is left. Call this at the end of a step.
    """
    has_optimizer = set(map(id, optimized))
    has_pending = False
    for _, parameter in parameters:
        gradient = parameter.grad
        if (
            gradient is None
            or hasattr(gradient, USED_ATTRIBUTE)
            or id(parameter) not in has_optimizer
        ):
            parameter.grad = None
        else:
            # After `backward(create_graph=True)`, a gradient has an autograd graph. Keep only the
            # values, which are all that `restore` can give to a rank on another worker.
            parameter.grad = gradient.detach()
            has_pending = True
    return has_pending


def describe(parameters: NamedParameters) -> dict[str, Any]:
    """The gradients by parameter name, with sparse ones split into dense parts, for `restore`."""
    gradients = {
        name: parameter.grad for name, parameter in parameters if parameter.grad is not None
    }
    return {
        name: sparse_parts(gradient) if gradient.is_sparse else gradient
        for name, gradient in gradients.items()
    }


def sparse_parts(gradient: Tensor) -> dict[str, Any]:
    return {
        "indices": gradient._indices(),
        "values": gradient._values(),
        "is_coalesced": gradient.is_coalesced(),
    }


def restore(parameters: NamedParameters, described: dict[str, Any]) -> None:
    for name, parameter in parameters:
        gradient = described.get(name)
        if isinstance(gradient, dict):
            gradient = torch.sparse_coo_tensor(
                **gradient, size=parameter.shape, check_invariants=True
            )
        parameter.grad = gradient

"""Keeps the gradients that a rank accumulates over several steps.

A gradient is *pending* until an update uses it. A loop must clear a used one before its next
backward pass, so only pending ones are part of the state.
"""

from collections.abc import Iterable
from typing import Any

import torch
from torch import Tensor

from .optimization import parameters_of

# An attribute of the gradient, since a reference to it would keep it in memory after `zero_grad()`.
USED_ATTRIBUTE = "version_used_by_update"

NamedParameters = Iterable[tuple[str, Tensor]]


def mark_as_used(optimizer: Any) -> None:
    """Must run after each update."""
    for parameter in parameters_of(optimizer):
        if parameter.grad is not None:
            setattr(parameter.grad, USED_ATTRIBUTE, parameter.grad._version)


def unmark_cleared(optimizer: Any) -> None:
    """Must run before a backward pass. A used gradient that has changed since its update may have
    been cleared in place, by `zero_grad(set_to_none=False)`.
    """
    for parameter in parameters_of(optimizer):
        gradient = parameter.grad
        if hasattr(gradient, USED_ATTRIBUTE) and getattr(gradient, USED_ATTRIBUTE) != gradient._version:
            delattr(gradient, USED_ATTRIBUTE)


def drop_all_but_pending(parameters: NamedParameters, optimized: list[Tensor]) -> bool:
    """Returns whether any is left. No update can use the gradients of other parameters."""
    has_optimizer = set(map(id, optimized))
    has_pending = False
    for _, parameter in parameters:
        gradient = parameter.grad
        if gradient is None or hasattr(gradient, USED_ATTRIBUTE) or id(parameter) not in has_optimizer:
            parameter.grad = None
        else:
            parameter.grad = gradient.detach()
            has_pending = True
    return has_pending


def describe(parameters: NamedParameters) -> dict[str, Any]:
    gradients = {name: parameter.grad for name, parameter in parameters if parameter.grad is not None}
    return {name: sparse_parts(gradient) if gradient.is_sparse else gradient for name, gradient in gradients.items()}


def sparse_parts(gradient: Tensor) -> dict[str, Any]:
    return {"indices": gradient._indices(), "values": gradient._values(), "is_coalesced": gradient.is_coalesced()}


def restore(parameters: NamedParameters, described: dict[str, Any]) -> None:
    for name, parameter in parameters:
        gradient = described.get(name)
        if isinstance(gradient, dict):
            gradient = torch.sparse_coo_tensor(**gradient, size=parameter.shape, check_invariants=True)
        parameter.grad = gradient

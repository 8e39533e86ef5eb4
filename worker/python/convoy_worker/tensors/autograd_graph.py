"""Walks the autograd graph of a loss, for example to find which parameters will get a gradient."""

from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor


def graph_nodes(loss: Tensor) -> Iterator[Any]:
    """Yields each node of the graph once."""
    # None stands for an input that needs no gradient. Counting it as seen skips it.
    seen: set[Any] = {None}
    nodes: list[Any] = [loss.grad_fn]
    while nodes:
        node = nodes.pop()
        if node not in seen:
            seen.add(node)
            yield node
            nodes += [following for following, _ in node.next_functions]


def is_opaque(node: Any) -> bool:
    """Whether `node` is a custom autograd function. Its inputs can't be trusted to show all
    gradients, because it may run a compiled graph or a backward pass of its own.
    """
    return isinstance(node, torch.autograd.function.BackwardCFunction)


def used_leaves(loss: Tensor) -> set[int] | None:
    """The ids of the tensors that can get a gradient from `loss`, or None if that is unknown."""
    leaves: set[int] = set()
    for node in graph_nodes(loss):
        if is_opaque(node):
            return None
        # An AccumulateGrad node holds its leaf tensor in `variable`.
        if hasattr(node, "variable"):
            leaves.add(id(node.variable))
    return leaves

"""Converts between what a model's forward() returns and the single tensor, with one row per sample,
that Convoy's workers pass from the model to the loss.
"""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor
from torch.utils._pytree import tree_flatten, tree_leaves, tree_unflatten


def rows_of(tensors: list[Tensor]) -> Tensor:
    """Flattens the tensors and concatenates them into one row per sample."""
    return torch.cat([one.float().reshape(one.shape[0], -1) for one in tensors], 1)


def named_scores(answer: Any) -> Tensor | None:
    """Returns `answer` if it is a tensor, or else its `logits` (Hugging Face) or `out`
    (torchvision) member. Returns None if there is no such tensor.
    """
    members = (
        answer.get(name) if isinstance(answer, dict) else getattr(answer, name, None)
        for name in ("logits", "out")
    )
    return next((one for one in (answer, *members) if isinstance(one, Tensor)), None)


def ends_with_sigmoid(answer: Tensor) -> bool:
    """Whether the last operation that produced `answer` is a sigmoid, ignoring views and copies."""
    node = answer.grad_fn
    while node and node.name().startswith(
        ("View", "Squeeze", "Unsqueeze", "Select", "Slice", "Reshape", "Clone")
    ):
        node = node.next_functions[0][0]
    return bool(node and node.name().startswith("Sigmoid"))


class OneLogit:
    """Represents a binary classifier's single logit z as two class scores, (-z/2, z/2). The
    cross-entropy of these scores equals the binary cross-entropy of z.
    """

    def __init__(self, logits: Tensor) -> None:
        self.has_class_dimension = logits.ndim > 1

    def scores(self, logits: Tensor) -> Tensor:
        half = (logits if self.has_class_dimension else logits[:, None]) / 2
        return torch.cat([-half, half], 1)

    def logits(self, scores: Tensor) -> Tensor:
        return 2 * (scores[:, 1:] if self.has_class_dimension else scores[:, 1])


class Nested:
    """Packs nested tuples, lists and dicts of tensors into columns, and unpacks them again. A
    scalar tensor is repeated in each row.
    """

    def __init__(self, answer: Any) -> None:
        leaves, self.structure = tree_flatten(answer)
        self.leaves = [one.detach() if isinstance(one, Tensor) else one for one in leaves]

    def columns(self, answer: Any, samples: int) -> list[Tensor]:
        return [
            one if one.ndim else one.expand(samples)
            for one in tree_leaves(answer)
            if isinstance(one, Tensor)
        ]

    def answer(self, rows: Tensor) -> Any:
        """Rebuilds the original structure from packed rows."""
        parts = iter(
            rows.split([one.shape[1:].numel() for one in self.leaves if isinstance(one, Tensor)], 1)
        )

        def restored(like: Tensor) -> Tensor:
            own = next(parts).contiguous()
            return (own.reshape(-1, *like.shape[1:]) if like.ndim else own[0, 0]).to(like.dtype)

        return tree_unflatten(
            [restored(one) if isinstance(one, Tensor) else one for one in self.leaves],
            self.structure,
        )

"""Runs a model's methods on example inputs, and undoes what they do to its tensors."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass

import torch
from torch import Tensor, nn

from .hooks import REGISTERED
from .tasks import Batch, part


@dataclass
class Pass:
    """One method of the model, in training or evaluation mode, with example arguments."""

    name: str
    method: nn.Module
    is_training: bool
    given: Batch

    def run(self, samples: slice = slice(None), seed: int = 7) -> Tensor:
        torch.manual_seed(seed)
        with torch.set_grad_enabled(self.is_training):
            self.method.train(self.is_training)
            # The method may change its arguments in place.
            arguments = [tensor.clone() for tensor in part(self.given, samples)]
            return self.method(*arguments)

    def run_with_hooks(self) -> Tensor:
        """Also runs the backward pass if hooks are registered, since they may keep state too."""
        output = self.run()
        if REGISTERED and output.requires_grad:
            output.sum().backward()
        return output


def tensors_of(module: nn.Module) -> dict[str, Tensor]:
    """The parameters and buffers that have been initialised, by name."""
    named = (*module.named_parameters(), *module.named_buffers())
    return {name: tensor for name, tensor in named if not nn.parameter.is_lazy(tensor)}


def same(first: Tensor, second: Tensor) -> bool:
    """Whether two tensors have the same values. A NaN equals a NaN."""
    if first.shape != second.shape:
        return False
    if torch.equal(first, second):
        return True
    return torch.allclose(first, second.to(first.dtype), rtol=0, atol=0, equal_nan=True)


@contextlib.contextmanager
def restoring(module: nn.Module) -> Iterator[dict[str, Tensor]]:
    """Yields copies of the module's tensors, and restores their values on exit."""
    copies = {name: tensor.detach().clone() for name, tensor in tensors_of(module).items()}
    yield copies
    for name, tensor in tensors_of(module).items():
        tensor.grad = None
        if name in copies and copies[name].shape == tensor.shape:
            tensor.data.copy_(copies[name])

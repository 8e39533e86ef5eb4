"""Observes and measures gradients. A tensor's *magnitude* is its largest absolute value."""

import math
from collections.abc import Callable

import convoy_native
import torch
from torch import Tensor

from convoy_worker.tensors.gpu import read_vectors

# The magnitude that stands for a gradient of None. A summed gradient is None only if it is None in
# every data shard (part of the batch) on every worker.
ABSENT = -1.0


def magnitudes_of(tensors: list[Tensor]) -> list[float]:
    """Each tensor's largest absolute value, or infinity for NaN. Syncs with the GPU only once."""
    if all(map(is_plain_host_tensor, tensors)):
        return convoy_native.magnitudes(tensors)
    if any(tensor.is_cpu for tensor in tensors):
        # On a CPU, this is several times as fast as the norm.
        extremes = [torch.aminmax(tensor.detach()) for tensor in tensors]
        values = [max(-lowest.item(), highest.item()) for lowest, highest in extremes]
    else:
        norms = torch._foreach_norm([tensor.detach() for tensor in tensors], math.inf)
        (values,) = read_vectors([torch.stack(norms)])
    # `abs` turns -0.0 into 0.0, because magnitudes are later compared by their bit patterns.
    return [math.inf if math.isnan(value) else abs(value) for value in values]


def is_plain_host_tensor(tensor: Tensor) -> bool:
    """Whether Rust can read the tensor as float32 values."""
    is_plain = type(tensor) in (Tensor, torch.nn.Parameter) and tensor.layout is torch.strided
    return is_plain and tensor.is_cpu and tensor.dtype is torch.float32 and tensor.is_contiguous()


class GradientHook:
    """Calls `function` with a parameter whenever autograd has set its gradient."""

    def __init__(self, parameter: Tensor, function: Callable[[Tensor], None]) -> None:
        # PyTorch rejects hooks on frozen parameters, but the script may unfreeze this one later.
        requires_grad = parameter.requires_grad
        parameter.requires_grad_(True)
        self.handle = parameter.register_post_accumulate_grad_hook(function)
        # Keep the parameter's AccumulateGrad node alive. Autograd runs the hook on the CUDA stream
        # on which that node was created, and a new node could be created on any stream that a
        # forward pass uses.
        self.accumulator = torch.autograd.graph.get_gradient_edge(parameter).node
        parameter.requires_grad_(requires_grad)

    def remove(self) -> None:
        self.handle.remove()

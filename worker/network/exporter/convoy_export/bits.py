"""Whether the calls give the bits of the module."""
from __future__ import annotations

from collections.abc import Callable

import torch
from torch import Tensor
from torch.export import ExportedProgram

from .problems import refuse
from .tasks import Batch, Network, part


def step(call: Callable[..., Tensor], state: list[Tensor], parameters: list[Tensor], given: Batch) -> list[Tensor | None]:
    """Scores, gradients and buffers of a training step with seeded draws; everything stays as it was."""
    kept = [one.clone() for one in state]
    torch.manual_seed(7)
    answer = call(*given)
    # A weight for each score, so that none cancel out.
    weights = torch.linspace(0.5, 1.5, answer.numel(), dtype=answer.dtype).reshape(answer.shape)
    torch.autograd.backward([(answer * weights).sum()])
    found = [answer.detach(), *(None if one.grad is None else one.grad.clone() for one in parameters), *(one.clone() for one in state)]
    for parameter in parameters:
        parameter.grad = None
    with torch.no_grad():
        for one, old in zip(state, kept):
            one.copy_(old)
    return found


def same(one: list[Tensor | None], other: list[Tensor | None]) -> bool:
    def alike(a: Tensor | None, b: Tensor | None) -> bool:
        if a is None or b is None:
            there = a if b is None else b
            return there is None or not there.any()
        return torch.equal(a, b)

    return all(alike(a, b) for a, b in zip(one, other))


def compare(network: Network, program: ExportedProgram, given: Batch) -> None:
    """What the trace misses in silence shows in a step beside the module itself."""
    parameters, buffers = dict(network.named_parameters()), dict(network.named_buffers())
    graph = program.module()
    own = dict(graph.named_parameters(remove_duplicate=False)), dict(graph.named_buffers(remove_duplicate=False))
    for batch in (given, part(given, slice(-1))):
        expected = step(network, list(buffers.values()), list(parameters.values()), batch)
        if not same(expected, step(network, list(buffers.values()), list(parameters.values()), batch)):
            refuse("the network gives other numbers for the same images and seed: draw random numbers with torch, not with `random` or numpy")
        found = step(graph, [own[1][name] for name in buffers], [own[0][name] for name in parameters], batch)
        if not same(found, expected):
            refuse(f"a training step of the exported calls gives other bits than the module for {len(batch[0])} images: does it have an "
                   "autograd.Function with a backward of its own?")


def compare_evaluation(network: Network, program: ExportedProgram, given: Batch) -> None:
    graph = program.module()
    # Without gradients nn.MultiheadAttention would take a fused kernel that no trace holds, and that rounds otherwise.
    torch.backends.mha.set_fastpath_enabled(False)
    with torch.no_grad():
        for batch in (given, part(given, slice(-1))):
            expected = network(*batch)
            if not torch.equal(expected, network(*batch)):
                refuse("the network draws random numbers in evaluation too: use nn.Dropout, or F.dropout with training=self.training")
            if not torch.equal(expected, graph(*batch)):
                refuse(f"an evaluation of the exported calls gives other scores than the module for {len(batch[0])} images")

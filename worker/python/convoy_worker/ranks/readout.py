"""Reads the results of a step with ranks from the GPU, and checks that its weights and buffers are
finite. The caller's one wait for its `Downloads` covers all of that.
"""

import math
from typing import Any

import torch
from torch import Tensor

from convoy_worker.ranks.state import RankState
from convoy_worker.ranks.step import StepResult, TrainedStep
from convoy_worker.tensors.gpu import Downloads
from convoy_worker.tensors.gradients import magnitudes_of


class FiniteCheck:
    """Checks the trained weights of the first of `states`, and the buffers of all. Their
    `listed_members` must be up to date.
    """

    def __init__(self, states: list[RankState], downloads: Downloads) -> None:
        tensors: list[Tensor] = []
        for state in states:
            members = state.listed_members
            if state is states[0]:
                tensors += [weight for _, weight in members.parameters if weight.requires_grad]
            tensors += [buffer for name, buffer in members.buffers if name in state.finite_buffers]
        # Tensors of one type take a single GPU kernel.
        groups: dict[tuple[torch.dtype, bool], list[Tensor]] = {}
        for tensor in tensors:
            if tensor.numel():
                groups.setdefault((tensor.dtype, tensor.is_cpu), []).append(tensor)
        self.host_magnitudes: list[float] = []
        self.downloaded_magnitudes: list[Tensor] = []
        for (dtype, is_cpu), group in groups.items():
            if dtype.is_floating_point:
                self.add(group, is_cpu, downloads)

    @torch.no_grad()
    def add(self, tensors: list[Tensor], is_cpu: bool, downloads: Downloads) -> None:
        # Few operators support 8-bit floats.
        if tensors[0].itemsize == 1:
            tensors = [tensor.float() for tensor in tensors]
        if is_cpu:
            self.host_magnitudes += magnitudes_of(tensors)
        else:
            norms = torch.stack(torch._foreach_norm(tensors, math.inf))
            self.downloaded_magnitudes.append(downloads.add(norms))

    def has_passed(self) -> bool:
        """Call this only once the downloads are complete."""
        vectors = [self.host_magnitudes, *map(Tensor.tolist, self.downloaded_magnitudes)]
        return all(all(map(math.isfinite, vector)) for vector in vectors)


def is_state_finite(state: RankState) -> bool:
    downloads = Downloads()
    state.members()
    check = FiniteCheck([state], downloads)
    downloads.wait()
    return check.has_passed()


class Readout:
    """`results` and `states` have an entry for each of this worker's ranks."""

    def __init__(
        self, results: list[StepResult], states: list[RankState], downloads: Downloads
    ) -> None:
        self.losses = [downloads.add(result.loss) for result in results]
        self.logged = [result.logged for result in results]
        self.logged_vectors = [list(map(downloads.add, values.unread)) for values in self.logged]
        self.samples: list[list[Tensor]] = []
        by_sample = [result.samples for result in results if result.samples]
        # Per-sample results are reported only if every rank of this worker has them.
        if len(by_sample) == len(results):
            self.samples = [list(map(downloads.add, samples)) for samples in by_sample]
        self.finite_check = FiniteCheck(states, downloads)

    def finish(self, learning_rate: float, trace: list[str]) -> TrainedStep:
        """Call this only once the downloads are complete."""
        pairs = zip(self.logged, self.logged_vectors, strict=True)
        return TrainedStep(
            losses=[loss.item() for loss in self.losses],
            logged=[values.complete(to_lists(vectors)) for values, vectors in pairs],
            samples=[tuple(to_lists(vectors)) for vectors in self.samples],
            are_weights_finite=self.finite_check.has_passed(),
            learning_rate=learning_rate,
            trace=trace,
        )


def to_lists(vectors: list[Tensor]) -> list[list[Any]]:
    return [vector.tolist() for vector in vectors]

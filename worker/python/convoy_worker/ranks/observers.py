"""The observers with which `ranks.checks` watches a rank's step. A rank calls its observer around
each backward pass, and around each wait in a collective, during which the worker's other ranks run.
"""

import contextlib
from collections.abc import Iterator
from typing import Any

from torch import Tensor

from convoy_worker.distributed.rank import RankObserver
from convoy_worker.objects.attributes import Attributes, differences
from convoy_worker.ranks.local_ranks import LocalRank
from convoy_worker.tensors.kernel_settings import may_have_fused_attention


@contextlib.contextmanager
def observed(local: LocalRank, observer: RankObserver) -> Iterator[None]:
    local.rank.observer = observer
    try:
        yield
    finally:
        local.rank.observer = RankObserver()


class AttentionSearch(RankObserver):
    """Notes whether the autograd graph of any loss may contain a fused attention kernel."""

    def __init__(self, is_needed: bool) -> None:
        self.is_needed = is_needed
        self.is_found = False

    def around_backward(self, losses: list[Tensor]) -> contextlib.AbstractContextManager[Any]:
        if self.is_needed and any(map(may_have_fused_attention, losses)):
            self.is_found = True
        return contextlib.nullcontext()


class GlobalWatch(RankObserver):
    """Finds the globals that other ranks change while one rank waits in a collective."""

    def __init__(self, attributes: Attributes) -> None:
        self.attributes = attributes
        self.changed: list[str] = []

    @contextlib.contextmanager
    def around_wait(self) -> Iterator[None]:
        before = self.attributes.snapshot()
        yield
        self.changed += differences(before, self.attributes.snapshot())

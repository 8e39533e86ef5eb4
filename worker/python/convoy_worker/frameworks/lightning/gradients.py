"""Keeps the ranks' weights equal, by averaging gradients before any optimizer applies them.

The Trainer's own backward passes are averaged at once, as in DDP, so that hooks and clipping see
the means. All other gradients are averaged only when an optimizer is about to use them. A hook may
therefore run any number of backward passes on any rank.
"""

import contextlib
import functools
import weakref
from collections.abc import Iterator
from typing import Any, ClassVar

import torch.distributed as dist
from torch import Tensor, nn
from torch.optim.optimizer import register_optimizer_step_pre_hook

from convoy_worker.distributed.gradient_average import GradientAverage, finish_averages
from convoy_worker.distributed.rank import Rank
from convoy_worker.state.optimization import parameters_of


class Gradients:
    """One rank's side. Create it in `setup()`, once the start hooks have added their layers."""

    by_rank: ClassVar["weakref.WeakKeyDictionary[Rank, Gradients]"] = weakref.WeakKeyDictionary()

    def __init__(self, trainer: Any) -> None:
        self.trainer = trainer
        # Any parameter may be unused on any rank, so the reduction can't overlap with the pass.
        self.average = GradientAverage(trainer.lightning_module, overlaps=False)
        self.average.remove_hooks()
        self.covered_ids = set(map(id, self.average.parameters))
        # Whether `average` has run since the Trainer's last backward pass and last update.
        self.is_averaged = False
        # The parameters of the optimizer that the Trainer is stepping.
        self.updating_ids: set[int] = set()
        Gradients.by_rank[Rank.current] = self
        watch_optimizers()

    def average_module(self) -> None:
        with Rank.current.clearing_check.without_placeholders():
            self.average.begin_pass()
            finish_averages(Rank.current)
        self.is_averaged = True

    def complete(self, optimizer: Any) -> None:
        """Averages what is left of the gradients of one of the Trainer's optimizers."""
        if not self.is_averaged:
            self.average_module()
        self.is_averaged = False
        parameters = parameters_of(optimizer)
        average_each([weight for weight in parameters if id(weight) not in self.covered_ids])

    @contextlib.contextmanager
    def updating(self, optimizer: Any) -> Iterator[None]:
        """Surrounds an update whose closure calls `complete`."""
        self.updating_ids = set(map(id, parameters_of(optimizer)))
        try:
            yield
        finally:
            self.updating_ids = set()

    def before_update(self, optimizer: Any) -> None:
        parameters = parameters_of(optimizer)
        # This also holds for an optimizer inside the one that the Trainer is stepping.
        if self.updating_ids.issuperset(map(id, parameters)):
            return
        if optimizer in self.trainer.optimizers:
            self.complete(optimizer)
            return
        # An optimizer of other tensors, such as adversarial inputs, is the rank's own business.
        lasting = {id(weight) for module in self.modules() for weight in module.parameters()}
        average_each([weight for weight in parameters if id(weight) in lasting])

    def modules(self) -> Iterator[nn.Module]:
        yield self.trainer.lightning_module
        for callback in self.trainer.callbacks:
            yield from (value for value in vars(callback).values() if isinstance(value, nn.Module))


def average_each(parameters: list[Tensor]) -> None:
    for parameter in parameters:
        if parameter.grad is not None:
            dist.all_reduce(parameter.grad, dist.ReduceOp.AVG)


@functools.cache
def watch_optimizers() -> None:
    def before_update(optimizer: Any, *_: Any) -> None:
        gradients = Gradients.by_rank.get(Rank.current)
        if gradients and Rank.current.is_in_step:
            gradients.before_update(optimizer)

    register_optimizer_step_pre_hook(before_update)

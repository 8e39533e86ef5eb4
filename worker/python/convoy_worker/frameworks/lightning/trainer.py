"""Builds the stand-in for Lightning's Trainer and Strategy that each rank's LightningModule sees as
`self.trainer`, when a job uses `python.ranks`.
"""

import contextlib
import sys
from types import SimpleNamespace
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from convoy_worker.distributed.rank import Rank


class Strategy(SimpleNamespace):
    """A stand-in for Lightning's Strategy. Its collectives communicate only during training. In
    validation, each rank runs alone, and `on_validation_epoch_end` already sees all results.
    """

    def __init__(self, trainer: Any, module: Any) -> None:
        super().__init__(trainer=trainer, lightning_module=module, root_device=Rank.world.device)

    def barrier(self, *_: Any) -> None:
        """Does nothing, since ranks can't observe each other between collectives anyway."""

    def all_gather(self, tensor: Tensor, group: Any = None, sync_grads: bool = False) -> Tensor:
        if not self.trainer.training:
            return tensor[None]
        from torch.distributed.nn.functional import all_gather

        with contextlib.nullcontext() if sync_grads else torch.no_grad():
            return torch.stack(all_gather(tensor.contiguous()))

    def reduce(self, tensor: Any, group: Any = None, reduce_op: Any = "mean") -> Any:
        if not self.trainer.training or not isinstance(tensor, Tensor):
            return tensor
        name = "avg" if reduce_op == "mean" else reduce_op or "sum"
        result = tensor.detach().clone()
        dist.all_reduce(
            result, getattr(dist.ReduceOp, name.upper()) if isinstance(name, str) else name
        )
        return result

    def broadcast(self, value: Any, src: int = 0) -> Any:
        values = [value]
        if self.trainer.training:
            dist.broadcast_object_list(values, src)
        return values[0]

    def optimizer_step(self, optimizer: Any, closure: Any, **options: Any) -> Any:
        self.trainer.global_step += 1
        return optimizer.step(closure=closure, **options)


def lightning_package(module: Any) -> Any:
    """`lightning.pytorch` or `pytorch_lightning`, whichever the module is from."""
    packages = [
        sys.modules[name]
        for name in ("lightning.pytorch", "pytorch_lightning")
        if name in sys.modules
    ]
    return next(package for package in packages if isinstance(module, package.LightningModule))


def rank_trainer(shared: Any, module: Any) -> Any:
    """Copies `shared`, the trainer that the data module sees, and adapts it to the current rank."""
    package = lightning_package(module)
    logger = package.loggers.logger.DummyLogger()
    trainer = type(shared)(**vars(shared))
    vars(trainer).update(
        model=module,
        lightning_module=module,
        strategy=Strategy(trainer, module),
        world_size=Rank.world.size,
        num_nodes=Rank.world.size,
        global_rank=Rank.current.index,
        node_rank=Rank.current.index,
        is_global_zero=Rank.current.index == 0,
        logger=logger,
        loggers=[logger],
        gradient_clip_val=None,
        gradient_clip_algorithm=None,
        precision_plugin=package.plugins.Precision(),
    )
    return trainer

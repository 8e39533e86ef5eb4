"""The stand-ins for Lightning's Trainer and Strategy, which a module sees as `self.trainer`.

`Adapter` creates one `Trainer`, and updates its counters before hooks run. With `python.ranks`,
each data shard (a fixed part of the batch) acts as a `torch.distributed` *rank* with its own
module, and `rank_trainer` gives that module its own `Trainer` and a `Strategy`. `Rank.current` is
the rank that this worker is running, and `Rank.world` describes all of them.
"""

import contextlib
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from convoy_worker.distributed.rank import Rank
from convoy_worker.frameworks.lightning.hooks import lightning_package
from convoy_worker.frameworks.lightning.unsupported import unknown_in_loader, unsupported_attribute
from convoy_worker.process.errors import Code, ScriptError

STRATEGY_CURE = "remove this use of the strategy, since Convoy distributes the training itself"


class Trainer(SimpleNamespace):
    """A stand-in for Lightning's Trainer, which hooks see as `self.trainer`. Nothing in it depends
    on the number of workers. It reports one device, unless the script sets the number of devices or
    uses ranks.
    """

    world_size = num_devices = num_nodes = accumulate_grad_batches = 1
    is_global_zero = training = True
    validating = sanity_checking = testing = predicting = fast_dev_run = False
    logger = progress_bar_callback = None
    loggers = callbacks = ()
    # Called with the attribute's name when a script without ranks reads a rank, to warn about it.
    on_rank_read: Callable[[str], None] | None = None

    def __getattr__(self, name: str) -> Any:
        """Runs only for an attribute that is not set. `rank_trainer` sets the real ranks."""
        if name in ("global_rank", "local_rank", "node_rank"):
            if self.on_rank_read:
                self.on_rank_read(name)
            return 0
        if name in ("current_epoch", "global_step"):
            # These are missing only in loader processes; see `Adapter.remove_progress`.
            raise unknown_in_loader(name)
        raise unsupported_attribute(name, "pass the value to your class's constructor")

    def __setattr__(self, name: str, value: Any) -> None:
        if name == "should_stop":
            raise ScriptError(
                "self.trainer.should_stop can't stop a job",
                hint="for early stopping, set training.patience",
                code=Code.UNSUPPORTED_FEATURE,
            )
        super().__setattr__(name, value)


class LoneStrategy(SimpleNamespace):
    """The Strategy of a script without ranks."""

    def barrier(self, *_: Any) -> None:
        """Does nothing, since there is nobody to wait for."""

    def __getattr__(self, name: str) -> Any:
        needs_ranks = name in ("reduce", "broadcast", "root_device")
        cure = "set python.ranks = true, which supports it" if needs_ranks else STRATEGY_CURE
        raise unsupported_attribute(f"strategy.{name}", cure)


class Strategy(SimpleNamespace):
    """The Strategy of one rank. Its collectives communicate only during training. In
    validation, each rank runs alone, because ranks may have different numbers of batches, and
    `on_validation_epoch_end` already sees all results.
    """

    def __init__(self, trainer: Any, module: Any) -> None:
        super().__init__(trainer=trainer, lightning_module=module, root_device=Rank.world.device)

    def __getattr__(self, name: str) -> Any:
        raise unsupported_attribute(f"strategy.{name}", STRATEGY_CURE)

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
        operation = reduce_op or "sum"
        if operation == "mean":
            operation = "avg"
        result = tensor.detach().clone()
        if isinstance(operation, str):
            operation = getattr(dist.ReduceOp, operation.upper())
        dist.all_reduce(result, operation)
        return result

    def broadcast(self, value: Any, src: int = 0) -> Any:
        values = [value]
        if self.trainer.training:
            dist.broadcast_object_list(values, src)
        return values[0]

    def optimizer_step(self, optimizer: Any, closure: Any, **options: Any) -> Any:
        """With manual optimization, Lightning's wrapper calls this for `optimizer.step()`."""
        self.trainer.global_step += 1
        return optimizer.step(closure=closure, **options)


def rank_trainer(shared: Any, module: Any) -> Any:
    """Copies `shared`, the trainer that the data module sees, and adapts it to the current rank.
    Each rank appears as a node with one device, whichever worker runs it.
    """
    package = lightning_package(module)
    logger = package.loggers.logger.DummyLogger()
    # Lightning 2.1.0 has only the older name.
    precision_type = getattr(package.plugins, "Precision", None) or package.plugins.PrecisionPlugin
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
        precision_plugin=precision_type(),
    )
    return trainer

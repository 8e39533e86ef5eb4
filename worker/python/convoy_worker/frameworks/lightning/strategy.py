"""The Lightning Strategy of one rank.

A script that names several devices is *distributed*, and gets the behaviour of Lightning's DDP. Any
other script sees one device on each rank, even if Convoy has split its batches. Each of its ranks
validates on the whole validation set, and communicates only to keep the ranks equal.
"""

import contextlib
import functools
import weakref
from collections.abc import Callable, Iterator
from types import ModuleType
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor

from convoy_worker.data.pipelines.repeatable import with_fixed_order
from convoy_worker.distributed.module_broadcasts import broadcast_buffers
from convoy_worker.distributed.process_group import outside_graphs
from convoy_worker.distributed.rank import Rank
from convoy_worker.frameworks.lightning.gradients import Gradients
from convoy_worker.frameworks.lightning.rank_loaders import private_loader
from convoy_worker.patches import replacing
from convoy_worker.patches import takeover as patches
from convoy_worker.process.needed_keys import need
from convoy_worker.state.optimization import parameters_of

# Lightning has two packages, so `strategy_type` adds the real base class.
ParallelStrategy: Any = object


class Hardware(NamedTuple):
    """What the script asks its Trainer for."""

    devices: int
    nodes: int
    # Whether the script has only a module, and so no Trainer whose devices divide the data.
    is_default: bool

    @property
    def is_distributed(self) -> bool:
        return self.devices * self.nodes > 1


class SetupFinished(Exception):
    """Stops `fit()` after the `setup` hooks."""


class RankStrategy(ParallelStrategy):
    # The rank's `TrainerLoop` sets these.
    gradients: Gradients
    after_training_step: Callable[[Any], None]
    before_validation_step: Callable[[Any], None]
    loss_weight = 1.0

    def attach(self, trainer: Any, hardware: Hardware, precision_plugin: Any) -> None:
        """Replaces the trainer's strategy."""
        self.accelerator = trainer.accelerator
        self.checkpoint_io = trainer.strategy.checkpoint_io
        self.precision_plugin = precision_plugin
        self.parallel_devices = [self.root_device] * hardware.devices
        self.num_nodes = hardware.nodes
        self.is_distributed = hardware.is_distributed
        self.is_default = hardware.is_default
        # Whether a rank's loaders, and so its validation, have only a part of the samples.
        self.divides_data = hardware.is_distributed and not hardware.is_default
        self.is_accumulating = False
        self.connect(trainer.lightning_module)
        trainer._accelerator_connector.strategy = self

    @property
    def root_device(self) -> torch.device:
        return Rank.world.device

    @property
    def world_size(self) -> int:
        return Rank.world.size if self.is_distributed else 1

    @property
    def global_rank(self) -> int:
        Rank.world.was_rank_read = True
        return Rank.current.index if self.is_distributed else 0

    @property
    def is_global_zero(self) -> bool:
        return Rank.current.index == 0 or not self.is_distributed

    @property
    def local_rank(self) -> int:
        return self.global_rank % len(self.parallel_devices)

    @property
    def node_rank(self) -> int:
        return self.global_rank // len(self.parallel_devices)

    @property
    def distributed_sampler_kwargs(self) -> dict[str, int]:
        return {"num_replicas": self.world_size, "rank": self.global_rank}

    @property
    def communicates(self) -> bool:
        """Ranks are built one at a time, so outside a step each acts as if all had its values."""
        return self.is_distributed and Rank.current.is_in_step

    def setup(self, trainer: Any) -> None:
        raise SetupFinished

    def prepare(self, trainer: Any) -> None:
        """Does for a rank what `setup` does in other strategies."""
        self.precision_plugin.convert_module(self.lightning_module)
        self.model_to_device()
        self.setup_optimizers(trainer)
        self.setup_precision_plugin()

    def model_to_device(self) -> None:
        self.lightning_module.to(self.root_device)

    def process_dataloader(self, dataloader: Any) -> Any:
        return with_fixed_order(private_loader(dataloader), self.is_distributed, private_loader)

    def training_step(self, *arguments: Any, **options: Any) -> Any:
        output = super().training_step(*arguments, **options)
        self.after_training_step(output)
        return output

    def validation_step(self, batch: Any, *arguments: Any, **options: Any) -> Any:
        self.before_validation_step(batch)
        return super().validation_step(batch, *arguments, **options)

    @contextlib.contextmanager
    def block_backward_sync(self) -> Iterator[None]:
        self.is_accumulating = True
        try:
            yield
        finally:
            self.is_accumulating = False

    def backward(self, loss: Tensor, optimizer: Any, *arguments: Any, **options: Any) -> Any:
        plugin = self.precision_plugin
        if self.loss_weight != 1:
            loss = loss * self.loss_weight
        loss = plugin.pre_backward(loss, self.lightning_module)
        plugin.backward(loss, self.lightning_module, optimizer, *arguments, **options)
        self.gradients.is_averaged = False
        if not self.is_accumulating:
            self.gradients.average_module()
        return plugin.post_backward(loss, self.lightning_module)

    def optimizer_step(self, optimizer: Any, closure: Any, *arguments: Any, **options: Any) -> Any:
        def closure_of_all_ranks() -> Any:
            loss = closure()
            self.gradients.complete(optimizer)
            if Rank.world.size == 1 or not self.lightning_module.automatic_optimization:
                return loss
            if isinstance(optimizer, torch.optim.LBFGS) and loss is not None:
                # Its line search and its test for convergence depend on the loss.
                return mean_of_ranks(loss)
            if loss is None and any(weight.grad is not None for weight in parameters_of(optimizer)):
                # Only this rank has skipped its batch. A GradScaler would skip its update too.
                zero = torch.zeros((), device=self.root_device)
                # A scaler creates its tensors when it first scales.
                scaler = getattr(self.precision_plugin, "scaler", None)
                return scaler.scale(zero) if scaler else zero
            return loss

        with self.gradients.updating(optimizer):
            return super().optimizer_step(optimizer, closure_of_all_ranks, *arguments, **options)

    def share_buffers(self) -> None:
        """Gives all ranks the buffers of rank 0, which a check may have left out."""
        lockstep = Rank.current.lockstep
        if lockstep and 0 in lockstep.peers.ranks and Rank.world.size > 1:
            module = self.lightning_module
            broadcast_buffers(module, getattr(module, "_ddp_params_and_buffers_to_ignore", ()))

    @contextlib.contextmanager
    def reading_data(self) -> Iterator[None]:
        """For data hooks and validations. A rank with all samples acts as the only device."""
        with replacing(self, is_distributed=self.divides_data):
            if self.divides_data:
                yield
                return
            with seeing_no_other_ranks():
                yield

    def barrier(self, name: str | None = None) -> None:
        """Does nothing, since ranks can't observe each other between collectives anyway."""

    def reduce(self, tensor: Any, group: Any = None, reduce_op: Any = "mean") -> Any:
        if not self.is_distributed or not isinstance(tensor, Tensor):
            return tensor
        operation = reduce_op or "sum"
        is_mean = operation in ("mean", "avg")
        if isinstance(operation, str):
            operation = dist.ReduceOp.SUM if is_mean else getattr(dist.ReduceOp, operation.upper())
        result = tensor.detach().clone()
        if self.communicates:
            with exchanging_logs():
                dist.all_reduce(result, operation)
        elif operation == dist.ReduceOp.SUM:
            result *= self.world_size
        return result / self.world_size if is_mean else result

    def all_gather(self, tensor: Tensor, group: Any = None, sync_grads: bool = False) -> Any:
        if self.communicates:
            return super().all_gather(tensor, group, sync_grads)
        if self.is_distributed:
            return torch.stack([tensor] * self.world_size)
        if self.is_default and Rank.world.size > 1 and self.lightning_module.trainer.training:
            need("python.ranks", True)
            Rank.world.refuse(
                "collectives",
                f"self.all_gather() sees only one of the {Rank.world.size} data shards",
                "if the result needs the whole batch, set python.ranks = true",
            )
        return tensor

    def broadcast(self, obj: Any, src: int = 0) -> Any:
        values = [obj]
        if self.communicates and not self.is_log_folder(obj):
            dist.broadcast_object_list(values, src)
        return values[0]

    def is_log_folder(self, value: Any) -> bool:
        """`trainer.log_dir` broadcasts its value, but each worker has a folder of its own."""
        trainer = self.lightning_module.trainer
        folders = [trainer.default_root_dir]
        for logger in trainer.loggers:
            folders += [logger.log_dir, logger.save_dir]
        return isinstance(value, str) and value in folders


@functools.cache
def strategy_type(package: ModuleType) -> type[RankStrategy]:
    base = package.strategies.ParallelStrategy
    kind: type[RankStrategy] = type(base)(
        "ConvoyStrategy", (RankStrategy, base), {"__module__": __name__}
    )
    return kind


def exchanging_logs() -> contextlib.AbstractContextManager[None]:
    """Keeps the checks from comparing these collectives, since scripts log durations too. A value
    that affects the training still shows in the state.
    """
    return replacing(Rank.current, trace=None)


def mean_of_ranks(value: Any) -> Tensor:
    """The result does not depend on the rank, and is exact if all ranks have the same value."""
    own = torch.as_tensor(value).detach().to(Rank.world.device)
    values = [torch.empty_like(own) for _ in range(Rank.world.size)]
    dist.all_gather(values, own)
    return torch.stack(values).double().mean(0).to(own.dtype)


@contextlib.contextmanager
def seeing_no_other_ranks() -> Iterator[None]:
    """Keeps torchmetrics and other libraries from combining this rank's values with others."""
    ranks = lone_ranks()
    ranks.add(Rank.current)
    try:
        yield
    finally:
        ranks.discard(Rank.current)


@functools.cache
def lone_ranks() -> "weakref.WeakSet[Rank]":
    """The ranks for which `torch.distributed.is_initialized` returns False."""
    ranks: weakref.WeakSet[Rank] = weakref.WeakSet()

    def unless_alone(_name: str, is_initialized: Callable[[], bool]) -> Callable[[], bool]:
        return outside_graphs(lambda: Rank.current not in ranks and is_initialized())

    patches.GROUP_PRESENCE.wrap(unless_alone)
    return ranks

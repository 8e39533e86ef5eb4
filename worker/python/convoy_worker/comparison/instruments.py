"""What the original and the port have in common during a comparison: equal random numbers, full
precision, and records of their losses, clipping and updates.
"""

import functools
import gc
import inspect
import threading
from abc import ABC, abstractmethod
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Any, TypeVar

import torch
from torch import Tensor, nn
from torch.optim import Optimizer
from torch.utils._pytree import tree_leaves, tree_map_only

from convoy_worker.comparison.recording import Call, Rate
from convoy_worker.patches import BACKWARD
from convoy_worker.patches import comparison as patches
from convoy_worker.script.seeding import Seeder

Function = Callable[..., Any]
Instance = TypeVar("Instance")


class Nesting(threading.local):
    is_in_model = False


class Instruments(ABC):
    def __init__(self) -> None:
        self.seeder = Seeder(0)
        self.nesting = Nesting()
        # In the *dry run*, models repeat an earlier output and `backward` does nothing.
        self.is_dry_run = False
        self.outputs: dict[object, Any] = {}
        self.precisions: set[str] = set()
        self.clips: set[str] = set()
        self.first_call: Call | None = None
        self.optimizer_numbers: dict[int, int] = {}
        # By rank: the indexes of its batch, from which all seeds derive.
        self.indexes: dict[int, str] = {}
        # By rank: the sum of its losses, and how often it has called each model for this batch.
        self.losses: defaultdict[int, float] = defaultdict(float)
        self.calls: defaultdict[int, Counter[int]] = defaultdict(Counter)

    @abstractmethod
    def rank(self) -> int:
        """Of the ranks in this process, the one that runs."""

    @abstractmethod
    def before_model(self) -> None:
        """Runs before each outermost call of a module that has parameters."""

    @abstractmethod
    def before_backward(self) -> None:
        """Runs before each outermost `backward`, except in the dry run."""

    @abstractmethod
    def before_update(self, optimizer: Optimizer) -> None:
        """Runs after the script's own hooks, once `watch_optimizers` has been called."""

    def install(self) -> None:
        """Call this before the script is imported."""
        patches.MODULE_CALL.wrap(lambda _name, call: self.wrap_call(call))
        patches.MIXED_PRECISION.wrap(lambda _name, create: self.wrap_precision(create))
        patches.CLIPPING.wrap(self.wrap_clipping)

    def watch_backward(self) -> None:
        """In a worker, call this after the ranks have replaced `backward`."""
        BACKWARD.wrap(lambda _name, backward: self.wrap_backward(backward))

    def watch_optimizers(self) -> list[Optimizer]:
        # A wrapper such as Lookahead may skip the constructor, and then has no hooks.
        optimizers = [found for found in instances(Optimizer) if "defaults" in vars(found)]
        optimizers = [found for found in optimizers if "_optimizer_step_pre_hooks" in vars(found)]
        for optimizer in optimizers:
            optimizer.register_step_pre_hook(lambda stepped, *_: self.before_update(stepped))
        return optimizers

    def begin_dry_run(self) -> None:
        self.is_dry_run = True
        # What is left to compute is too small to share among threads.
        torch.set_num_threads(1)

    def seed_batch(self, indexes: list[Any]) -> None:
        """Call this before `collate` and before the step, so a mixup draws alike in both."""
        self.seeder.seed("batch", str(indexes))

    def begin_step(self, indexes: list[Any]) -> None:
        if not self.is_dry_run:
            self.seed_batch(indexes)
            self.indexes[self.rank()] = str(indexes)
            self.calls[self.rank()].clear()

    def describe_rate(self, optimizer: Optimizer, epoch: int, is_sampled: bool) -> Rate:
        number = self.optimizer_numbers.setdefault(id(optimizer), len(self.optimizer_numbers))
        groups = [group for group in optimizer.param_groups if group["params"]]
        rates = sorted({float(group.get("lr") or 0) for group in groups})
        return Rate(epoch, number, rates, is_sampled)

    def wrap_call(self, call: Function) -> Function:
        def call_module(module: nn.Module, *arguments: Any, **options: Any) -> Any:
            if self.nesting.is_in_model or next(module.parameters(), None) is None:
                return call(module, *arguments, **options)
            self.before_model()
            run = self.repeat_output if self.is_dry_run else self.compute_output
            self.nesting.is_in_model = True
            try:
                return run(functools.partial(call, module, *arguments, **options))
            finally:
                self.nesting.is_in_model = False

        return call_module

    def compute_output(self, call: functools.partial[Any]) -> Any:
        """Seeds by this model's call count, so the order of different models doesn't matter."""
        module, *arguments = call.args
        calls = self.calls[self.rank()]
        calls[id(module)] += 1
        is_first = self.rank() == 0 and not self.first_call and torch.is_grad_enabled()
        # The model may change its input in place.
        first_input = first_tensor([arguments, call.keywords]) if is_first else None
        with self.seeder.keeping_generators():
            self.seeder.seed("model", self.indexes.get(self.rank()), calls[id(module)])
            output = call()
        if is_first:
            self.first_call = Call(first_input, first_tensor(output))
        return output

    def repeat_output(self, call: functools.partial[Any]) -> Any:
        module, *arguments = call.args
        leaves = tree_leaves([arguments, call.keywords])
        key = (module, module.training, *(leaf.shape for leaf in leaves if torch.is_tensor(leaf)))
        if key not in self.outputs:
            with torch.no_grad():
                self.outputs[key] = call()
        return tree_map_only(Tensor, Tensor.clone, self.outputs[key])

    def wrap_backward(self, backward: Function) -> Function:
        def record_loss(tensors: Any, *arguments: Any, **options: Any) -> None:
            if self.is_dry_run:
                return
            # Activation checkpointing calls layers and `backward` again from within this call.
            was_in_model = self.nesting.is_in_model
            if not was_in_model:
                self.before_backward()
                losses = [float(loss.detach().sum()) for loss in tree_leaves(tensors)]
                self.losses[self.rank()] += sum(losses)
            self.nesting.is_in_model = True
            try:
                backward(tensors, *arguments, **options)
            finally:
                self.nesting.is_in_model = was_in_model

        return record_loss

    def wrap_precision(self, create: Function) -> Function:
        signature = inspect.signature(create)

        def create_disabled(*arguments: Any, **options: Any) -> None:
            bound = signature.bind(*arguments, **options)
            values = bound.arguments
            if "device_type" in values and values.get("enabled", True):
                dtype = values.get("dtype") or torch.get_autocast_dtype(values["device_type"])
                if dtype != torch.float32:
                    self.precisions.add(str(dtype).removeprefix("torch."))
            values["enabled"] = False
            create(*bound.args, **bound.kwargs)

        return create_disabled

    def wrap_clipping(self, name: str, clip: Function) -> Function:
        def record_limit(parameters: Any, *arguments: Any, **options: Any) -> Any:
            named = [options[key] for key in ("max_norm", "clip_value") if key in options]
            limit = float([*arguments, *named][0])
            # An infinite limit only measures the norm.
            if limit != float("inf"):
                self.clips.add(f"{name}({limit:g})")
            return clip(parameters, *arguments, **options)

        return record_limit


def instances(kind: type[Instance]) -> list[Instance]:
    """All objects of this class that the process has."""
    gc.collect()
    return [found for found in gc.get_objects() if issubclass(type(found), kind)]


def first_tensor(value: Any) -> Tensor | None:
    tensor = next((leaf for leaf in tree_leaves(value) if isinstance(leaf, Tensor)), None)
    return None if tensor is None else on_host(tensor)


def on_host(tensor: Tensor) -> Tensor:
    """A plain copy."""
    return tensor.detach().to_dense().as_subclass(Tensor).to("cpu", copy=True)

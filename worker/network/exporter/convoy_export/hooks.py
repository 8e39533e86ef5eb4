"""Checks a model for code that PyTorch or Lightning would call during training, but that tracing
does not capture: backward hooks, custom backward functions and `training_step`. Also rejects
BatchNorm settings that can't be exported.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_leaves

from .lines import current_line, definition, is_users, origin
from .problems import note, refuse
from .tasks import Batch, Network, has

# The methods that register backward hooks. Forward hooks need no check, because they are traced
# like any other code.
REGISTRATIONS = (
    (Tensor, "register_hook"),
    (Tensor, "register_post_accumulate_grad_hook"),
    (nn.Module, "register_backward_hook"),
    (nn.Module, "register_full_backward_hook"),
    (nn.Module, "register_full_backward_pre_hook"),
)
# Name prefixes of the methods that Lightning calls during training, besides `training_step`.
CALLBACKS = ("configure_", "on_train_", "on_before_", "on_after_", "optimizer_")
# The source lines that have registered backward hooks during this export.
REGISTERED: set[str] = set()


@contextlib.contextmanager
def guarding_hooks() -> Iterator[None]:
    """Wraps each backward hook registered in this block, to fail if it changes a gradient."""
    REGISTERED.clear()
    with contextlib.ExitStack() as patches:
        for owner, name in REGISTRATIONS:
            patches.enter_context(mock.patch.object(owner, name, guarding(getattr(owner, name))))
        yield


def guarding(register: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(register)
    def guarded_register(self: Any, hook: Callable[..., Any], *rest: Any, **options: Any) -> Any:
        return register(self, guarded(hook, current_line() or definition(hook)), *rest, **options)

    return guarded_register


def guarded(hook: Callable[..., Any], line: str) -> Callable[..., Any]:
    REGISTERED.add(line)

    def call(*arguments: Any) -> Any:
        given = [one for one in tree_leaves(arguments) if isinstance(one, Tensor)]
        given += [
            one.grad for one in given if isinstance(one, nn.Parameter) and one.grad is not None
        ]
        versions = [one._version for one in given]
        answer = hook(*arguments)
        # A hook changes a gradient either by returning a new tensor or by writing in place, which
        # increments the tensor's version.
        is_new = any(
            one is not None and all(one is not old for old in given) for one in tree_leaves(answer)
        )
        if is_new or versions != [one._version for one in given]:
            refuse(
                f"{line}this hook changes a gradient, but backward hooks can't be exported. "
                "Instead, multiply a weight by its mask in forward(), scale a gradient with `x * "
                "k + (x * (1 - k)).detach()`, or set optimizer.clip_norm"
            )
        return answer

    return call


def custom_backward(output: Tensor) -> str | None:
    """Returns the source line of a custom `backward` in the autograd graph of `output`, if any."""
    pending, seen = [output.grad_fn], set()
    while pending:
        node = pending.pop()
        if node is None or node in seen:
            continue
        seen.add(node)
        backward = getattr(getattr(node, "_forward_cls", None), "backward", None)
        if backward and not backward.__module__.startswith("torch."):
            return definition(backward)
        pending += [following for following, _ in node.next_functions]
    return None


def check_batch_norms(module: nn.Module) -> None:
    for name, layer in module.train().named_modules():
        if not isinstance(layer, nn.modules.batchnorm._BatchNorm) or not layer.training:
            continue
        if isinstance(layer, nn.SyncBatchNorm):
            refuse(
                f"{origin(layer)}{name} is a SyncBatchNorm, but exported models normalise each data"
                " shard separately: use nn.GroupNorm or nn.BatchNorm2d (set training.data_shards = "
                "1 for whole-batch statistics)"
            )
        if layer.momentum is None and layer.track_running_stats:
            refuse(
                f"{origin(layer)}{name} has momentum=None, which can't be exported: set a fixed "
                "momentum, such as 0.1"
            )


def check_training_step(
    network: Network, loss: Callable[..., Tensor], given: Batch, targets: Batch
) -> None:
    """Workers minimise `loss` and never call Lightning's `training_step`, so check that both give
    the same gradients.
    """
    module, task = network.train().module, network.task
    if not has(module, "training_step"):
        return
    parameters = [one for one in module.parameters() if one.requires_grad]

    def gradient(compute: Callable[[Batch], Any]) -> Tensor:
        torch.manual_seed(7)
        answer = compute(tuple(one.clone() for one in given))
        found = torch.autograd.grad(
            answer["loss"] if isinstance(answer, dict) else answer,
            parameters,
            materialize_grads=True,
        )
        return torch.cat([one.flatten() for one in found])

    line = definition(module.training_step)
    own = gradient(lambda batch: loss(network(*batch), *targets))
    try:
        theirs = gradient(
            lambda batch: module.training_step((task.taken(batch), task.named_targets(targets)), 0)
        )
        # `training_step` may return the sum or the mean over the batch.
        is_same = any(
            (factor * theirs - own).norm() <= 1e-4 * own.norm() for factor in (1, len(given[0]))
        )
    except Exception:  # noqa: BLE001
        # `training_step` needs its Trainer, or another kind of batch. Accept the model only if it
        # defines its loss explicitly with loss().
        is_same = has(module, "loss")
    if not is_same:
        refuse(
            f"{line}workers don't call training_step(), so they would minimise a different loss; "
            "move that method's code into forward() and a method loss(outputs, targets)"
        )
    methods = (
        (name, inspect.unwrap(method))
        for name, method in inspect.getmembers(type(module), inspect.isfunction)
    )
    unused = [
        name
        for name, method in methods
        if name.startswith(CALLBACKS) and is_users(method.__code__.co_filename)
    ]
    note(
        f"{line}workers don't call {', '.join(['training_step', *unused])}; the job spec sets the "
        "optimizer and its schedule"
    )

"""Compares what one round computes: the loss, the optimizer's settings, the gradients and the
values afterwards.
"""

import math
from numbers import Real
from typing import Any

import torch
from torch import Tensor
from torch.optim import Optimizer

from convoy_worker.comparison.findings import Finding, contrast, different
from convoy_worker.comparison.instruments import on_host
from convoy_worker.comparison.recording import Call, NamedTensor, Update

# These choose an implementation, or belong to a scheduler.
IGNORED_SETTINGS = ("params", "foreach", "fused", "capturable", "differentiable", "initial_lr")
# Other kernels, and another order of the sums, round differently.
LOSS_TOLERANCE = 2e-4
# Other kernels round differently, which can tip a ReLU or a maximum and so change a few gradients.
GRADIENT_TOLERANCE = 0.02
# Relative to the norm of all gradients. This covers those that are only rounding, such as a bias's
# before BatchNorm.
TOTAL_GRADIENT_TOLERANCE = 1e-3
# Relative to the norm of the change. Both programs make it from the same gradients.
CHANGE_TOLERANCE = 2e-3
# A few units in the last place of float32.
ROUNDING = 3e-7


def describe_update(optimizer: Optimizer, indexes: dict[int, int]) -> Update:
    """`indexes` has the index of each tensor's entry, by the tensor's id."""
    update = Update(type(optimizer).__name__, {}, {})
    for group in optimizer.param_groups:
        settings = {
            name: plain(value) for name, value in group.items() if name not in IGNORED_SETTINGS
        }
        for weight in group["params"]:
            if (index := indexes.get(id(weight))) is not None:
                update.settings[index] = settings
                update.gradients[index] = None if weight.grad is None else on_host(weight.grad)
    return update


def plain(setting: Any) -> Any:
    """Numbers with few enough digits that they don't depend on how they were computed."""
    if isinstance(setting, tuple | list):
        return tuple(map(plain, setting))
    if isinstance(setting, bool):
        return setting
    is_number = isinstance(setting, Real) or (torch.is_tensor(setting) and setting.numel() == 1)
    return float(f"{float(setting):.5g}") if is_number else None


def compare_settings(entries: list[NamedTensor], original: Update, port: Update) -> Finding | None:
    for index in sorted(original.settings.keys() | port.settings.keys()):
        name = entries[index].name
        updaters = [
            update for update in (original, port) if update.gradients.get(index) is not None
        ]
        if len(updaters) == 1:
            owner = "original" if updaters[0] is original else "port"
            hint = "give the optimizers the same parameters, freeze the same, and keep their order"
            return different("optimizer", f"only the {owner} updates {name} here", hint)
        if not updaters:
            continue
        own, other = original.settings[index], port.settings[index]
        hint = "create the optimizer with the original's groups and arguments"
        if ("betas" in own) != ("betas" in other):
            return different(
                "optimizer", contrast("the optimizer is", original.optimizer, port.optimizer), hint
            )
        for key in own:
            if key in other and own[key] != other[key]:
                text = contrast(f"{key} of {name} is", own[key], other[key])
                if key == "lr":
                    hint = "check the rate, its scaling with the batch, and when schedulers advance"
                return different("optimizer", text, hint)
    return None


def compare_losses(
    losses: tuple[float, float], calls: tuple[Call | None, Call | None]
) -> Finding | None:
    if math.isclose(*losses, rel_tol=LOSS_TOLERANCE, abs_tol=1e-7):
        return None
    original, port = calls
    if original and port and have_other_values(original.input, port.input):
        hint = (
            "the model gets other inputs: check collate(), mixup, and what the loop does to a "
            "batch. Give timm's script --no-prefetcher"
        )
    elif original and port and have_other_values(original.output, port.output):
        hint = "the model gives other outputs: check its arguments, dropout, and train() or eval()"
    else:
        hint = "check the loss's terms, weights and arguments, and whether it is a sum or a mean"
    return different("loss", contrast("the loss is", *(f"{loss:.6g}" for loss in losses)), hint)


def have_other_values(original: Tensor | None, port: Tensor | None) -> bool:
    if original is None or port is None or original.shape != port.shape:
        return False
    return norm(original.double() - port.double()) > LOSS_TOLERANCE * norm(original)


def compare_gradients(entries: list[NamedTensor], original: Update, port: Update) -> Finding | None:
    gradients = {index: value for index, value in original.gradients.items() if value is not None}
    total = math.hypot(*map(norm, gradients.values()))
    for index, expected in gradients.items():
        actual = port.gradients.get(index)
        if actual is None:
            continue
        error = norm(actual - expected)
        if not error <= GRADIENT_TOLERANCE * norm(expected) + TOTAL_GRADIENT_TOLERANCE * total:
            norms = contrast("its norm is", f"{norm(expected):.4g}", f"{norm(actual):.4g}")
            text = f"the gradient of {entries[index].name} differs by {error:.4g}; {norms}"
            hint = (
                "check the loss, dropout and drop path, clipping, detach(), and where gradients "
                "are zeroed or accumulated"
            )
            return different("gradients", text, hint)
    return None


def compare_change(
    entry: NamedTensor, before: Tensor, expected: Tensor, actual: Tensor | None
) -> Finding | None:
    """`actual` is None if the port has no such tensor."""
    # A constant such as a mask may have infinities.
    is_finite = expected.isfinite()
    before, expected = (tensor.where(is_finite, 0) for tensor in (before, expected))
    change = norm(expected - before)
    if actual is None:
        hint = "keep it in the port too, such as an average of the weights"
        return (
            different("weights", f"only the original keeps {entry.name}", hint) if change else None
        )
    actual = on_host(actual).where(is_finite, 0)
    tolerance = CHANGE_TOLERANCE * change + ROUNDING * (norm(expected) + 1)
    if norm(actual - expected) <= tolerance:
        return None
    if entry.name.rpartition(".")[2].startswith("running_"):
        hint = "check BatchNorm's momentum and mode, and how often each model is called"
    else:
        hint = (
            "check the optimizer's class, and what runs after its step, such as an EMA or a clamp"
        )
    sizes = (f"{size:.4g}" for size in (change, norm(actual - before)))
    norms = contrast("the norm of its change is", *sizes)
    text = f"{entry.name} changes differently; {norms}"
    return different("weights", text, hint)


def norm(tensor: Tensor) -> float:
    return float(tensor.double().norm())

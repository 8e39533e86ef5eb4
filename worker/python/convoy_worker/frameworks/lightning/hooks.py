"""Knows Lightning's classes, and which hooks of a module or data module Convoy runs.

A *hook* is a method that Lightning's Trainer would call, such as `on_train_start`. Its *owner* is
the LightningModule or LightningDataModule that has it.
"""

import inspect
import re
import sys
from collections.abc import Callable
from types import ModuleType
from typing import Any

from convoy_worker.frameworks.lightning.unsupported import explaining_missing_logger
from convoy_worker.script.script import Script

PACKAGE_NAMES = ("lightning.pytorch", "pytorch_lightning")
BATCH_HOOKS = ("on_before_batch_transfer", "transfer_batch_to_device", "on_after_batch_transfer")
SUPPORTED_HOOKS = (
    *BATCH_HOOKS,
    "configure_model",
    "configure_optimizers",
    "on_validation_epoch_start",
    "on_validation_epoch_end",
)
# These additional hooks run only with manual optimization.
TRAINING_HOOKS = (
    "on_fit_start",
    "on_train_start",
    "on_train_epoch_start",
    "on_train_epoch_end",
    "on_train_batch_start",
    "on_train_batch_end",
)
# The method names that cause a warning if a script overrides them and they are not supported.
HOOK_NAME = re.compile(
    r"(on|configure|optimizer)_.*|backward|lr_scheduler_step|teardown|test_step|predict_step"
)
# The Convoy feature to suggest instead of a hook or Trainer argument, by a regex for its name.
REPLACEMENTS = {
    "max_epochs": "training.epochs",
    "max_steps": "training.steps",
    "val_check_interval": "training.evaluate_every_steps",
    "precision": "training.precision",
    "accumulate_grad_batches": "training.data_shards",
    "gradient_clip_val|configure_gradient_clipping": "python.clip_norm",
    "sync_batchnorm": "python.ranks",
    "on_fit_start|on_train_start": "setup()",
}
# The hooks whose code can move to `Terms.step_hook`.
STEP_HOOK_NAME = re.compile(r"on_train_(batch|epoch)_(start|end)")


def imported_packages() -> list[ModuleType]:
    """Lightning is published under two names, and each package has its own classes."""
    return [sys.modules[name] for name in PACKAGE_NAMES if name in sys.modules]


def lightning_package(module: Any) -> ModuleType:
    """`lightning.pytorch` or `pytorch_lightning`, whichever the module is from."""
    packages = imported_packages()
    return next(package for package in packages if isinstance(module, package.LightningModule))


def module_types() -> tuple[type[Any], ...]:
    return tuple(package.LightningModule for package in imported_packages())


def data_module_types() -> tuple[type, ...]:
    return tuple(package.LightningDataModule for package in imported_packages())


def overrides(owner: Any, hook: str) -> bool:
    """Whether `owner` is a module or data module with its own version of `hook`."""
    for base in module_types() + data_module_types():
        if isinstance(owner, base):
            return hasattr(base, hook) and getattr(type(owner), hook) is not getattr(base, hook)
    return False


def unsupported_hooks(owner: Any, script: Script) -> list[str]:
    """The hooks of `owner` that Convoy does not run, each with what to use instead."""
    supported: tuple[str, ...] = SUPPORTED_HOOKS
    if script.form == "step":  # This is `python.form` for manual optimization.
        supported += TRAINING_HOOKS
    hooks = []
    for name in dir(type(owner)):
        if not HOOK_NAME.fullmatch(name) or name in supported or not overrides(owner, name):
            continue
        if STEP_HOOK_NAME.fullmatch(name) and script.terms.step_hook:
            hooks.append(f"{name} (use {script.terms.step_hook})")
        else:
            hooks.append(with_replacement(name, text=name))
    return hooks


def with_replacement(name: str, text: str) -> str:
    """Appends "(use ...)" to `text` if Convoy has a replacement for the hook or Trainer argument
    `name`. `text` is how a warning shows it: a hook by its name, an argument as `max_epochs=3`.
    """
    for pattern, replacement in REPLACEMENTS.items():
        if re.fullmatch(pattern, name):
            return f"{text} (use {replacement})"
    return text


@explaining_missing_logger()
def call_step(step: Callable[..., Any], batch: Any, index: int) -> Any:
    """Calls `training_step` or `validation_step`, which need not take the batch's index."""
    kinds = [parameter.kind for parameter in inspect.signature(step).parameters.values()]
    # A lone `*args`, as in a decorator's wrapper, counts as one parameter but accepts the index.
    if len(kinds) == 1 and kinds[0] != inspect.Parameter.VAR_POSITIONAL:
        return step(batch)
    return step(batch, index)


def takes(function: Callable[..., Any], argument: str) -> bool:
    return argument in inspect.signature(function).parameters


def as_list(value: Any) -> list[Any]:
    """Many hooks may return None, one value or several."""
    if value is None:
        return []
    return list(value) if isinstance(value, list | tuple) else [value]

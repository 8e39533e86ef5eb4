"""Knows Lightning's classes, and which hooks of a module or data module Convoy runs.

A *hook* is a method that Lightning's Trainer would call, such as `on_train_start`. Its *owner* is
the LightningModule or LightningDataModule that has it.
"""

import contextlib
import fcntl
import inspect
import os
import re
import sys
import tempfile
from collections.abc import Callable, Iterator
from types import ModuleType
from typing import Any

from convoy_worker.frameworks.lightning.unsupported import explaining_missing_logger
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.script.script import Script
from convoy_worker.training.loss_form import uncompiled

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
# The hooks that the Trainer calls only after training, or to save and load.
LATER_HOOK_NAME = re.compile(
    r"(on_)?(test|predict)_.*|on_(train|fit)_end|teardown|on_(save|load)_checkpoint|on_exception"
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
REAL_TRAINER_CURE = (
    "to run all hooks and callbacks, let the script call Trainer.fit() with its own loaders, and "
    "write a new spec with `convoy new`"
)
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


def hooks_not_run(owner: Any, form: str) -> list[str]:
    """The hooks of `owner` that the stand-in for the Trainer does not run."""
    # Manual optimization has the "step" form.
    supported = SUPPORTED_HOOKS + (TRAINING_HOOKS if form == "step" else ())
    names = [name for name in dir(type(owner)) if HOOK_NAME.fullmatch(name)]
    return [name for name in names if name not in supported and overrides(owner, name)]


def training_hooks_not_run(owner: Any, form: str) -> list[str]:
    return [name for name in hooks_not_run(owner, form) if not LATER_HOOK_NAME.fullmatch(name)]


def report_hooks_not_run(script: Script, owner: Any) -> None:
    problem = f"these hooks of {type(owner).__name__} are not run"
    names = hooks_not_run(owner, script.form)
    refused = training_hooks_not_run(owner, script.form)
    for name in refused:
        change = f"{type(owner).__name__}.{describe_hook(script, name)} is not run"
        script.refuse_unless_accepted(name, change, REAL_TRAINER_CURE)
    # The rest of a script with a Trainer runs the others.
    if not script.is_main:
        others = [name for name in names if name not in refused]
        script.warn_of(problem, others, code=Code.IGNORED_CODE)


def describe_hook(script: Script, name: str) -> str:
    """The hook's name, with what to use instead."""
    if STEP_HOOK_NAME.fullmatch(name) and script.terms.step_hook:
        return f"{name} (use {script.terms.step_hook})"
    return with_replacement(name, text=name)


def check_training_step(module: Any) -> None:
    name = type(module).__name__
    if not overrides(module, "training_step"):
        cure = "define training_step(self, batch, batch_idx), which returns the loss"
        raise ScriptError(f"{name} has no training_step()", hint=cure)
    if takes(module.training_step, "dataloader_iter"):
        raise ScriptError(f"{name} needs a training_step(batch, batch_idx)")


def uncompiled_module(script: Script, model: Any) -> Any:
    module = uncompiled(model)
    if module is not model:
        script.warn(
            Code.IGNORED_CODE,
            "torch.compile of the whole LightningModule has no effect",
            "compile its submodules instead, as in self.net.compile()",
        )
    return module


@contextlib.contextmanager
def prepared_data(script: Script, owner: Any) -> Iterator[None]:
    """Runs `prepare_data`. No other process on this node does so until the block ends."""
    if not overrides(owner, "prepare_data"):
        yield
        return
    name = type(owner).__name__
    script.notes.append(
        f"{name}.prepare_data runs in every process, one at a time on a node: it must not "
        "rewrite files that are already prepared"
    )
    path = os.path.join(tempfile.gettempdir(), f"convoy-{os.getuid()}-{name}.lock")
    with open(os.open(path, os.O_CREAT | os.O_WRONLY | os.O_NOFOLLOW, 0o600), "w") as lock:
        fcntl.lockf(lock, fcntl.LOCK_EX)
        # Only the first process finds anything to prepare. Restore the random generators
        # afterwards, so that it goes on to draw the same numbers as the others.
        with imported_packages()[0].utilities.seed.isolate_rng(include_cuda=False):
            owner.prepare_data()
        yield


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

"""Knows Lightning's classes, and finds and runs the hooks that precede training.

A *hook* is a method that Lightning's Trainer would call, such as `on_train_start`. Its *owner* is
the LightningModule or LightningDataModule that has it.
"""

import contextlib
import fcntl
import inspect
import os
import sys
import tempfile
from collections.abc import Iterator
from types import ModuleType
from typing import Any

from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.script.script import Script
from convoy_worker.training.loss_form import uncompiled

PACKAGE_NAMES = ("lightning.pytorch", "pytorch_lightning")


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


def check_training_step(module: Any) -> None:
    name = type(module).__name__
    if not overrides(module, "training_step"):
        cure = "define training_step(self, batch, batch_idx), which returns the loss"
        raise ScriptError(f"{name} has no training_step()", hint=cure)
    if "dataloader_iter" in inspect.signature(module.training_step).parameters:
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

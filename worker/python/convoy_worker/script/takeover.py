"""Intercepts a script's call that starts a Hugging Face or Lightning Trainer. The script is stopped
at that call, and Convoy keeps the Trainer to run the training itself.
"""

import ast
import contextlib
import functools
import logging
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from inspect import signature
from typing import Any, NoReturn

from convoy_worker import patches
from convoy_worker.patches import Patch
from convoy_worker.process.import_watch import ImportWatch

PATCHED_MODULES = (
    *patches.HUGGING_FACE_TRAINING.modules,
    *patches.HUGGING_FACE_DEVICE.modules,
    *patches.LIGHTNING_TRAINING.modules,
)
# These override the arguments of Lightning's Trainer, which would otherwise reject hardware that
# this worker lacks, or start processes of its own. `TrainerCall.options` keeps the script's values.
LIGHTNING_HARDWARE = {
    "accelerator": "cpu",
    "devices": 1,
    "num_nodes": 1,
    "strategy": "auto",
    "precision": None,
    "sync_batchnorm": False,
}
# The names of the calls that start training, by package.
STARTING_CALLS = {
    "transformers": ("train",),
    "lightning": ("fit", "LightningCLI"),
    "pytorch_lightning": ("fit", "LightningCLI"),
}


@dataclass
class TrainerCall:
    is_lightning: bool
    trainer: Any
    # The arguments of the intercepted call, by name.
    arguments: dict[str, Any]
    # For Lightning: the arguments of the constructor that differ from their defaults.
    options: dict[str, Any]
    # The location of the call, such as `train.py:12`.
    line: str


class TakenOver(BaseException):
    """Unwinds the script. `except Exception` does not catch it."""


class Takeover:
    """Patches the Trainers while the script is imported.

    The call that starts training is always intercepted, so that a script without `python.main`
    (`is_main`) gets an error instead of training. The hardware is overridden only with `is_main`.
    """

    def __init__(self, is_main: bool, on_gpu: bool, calling_line: Callable[[], str]) -> None:
        self.is_main = is_main
        self.on_gpu = on_gpu
        self.calling_line = calling_line
        # Set by the function that `stop_at` returns, when the script starts its Trainer.
        self.call: TrainerCall | None = None
        # Removes the patches when `intercepting` ends.
        self.undo = contextlib.ExitStack()

    @contextlib.contextmanager
    def intercepting(self) -> Iterator[None]:
        """Patches the Trainers within the block. Afterwards, `call` is set if one was started."""
        watch = ImportWatch(PATCHED_MODULES, self.patch)
        try:
            with self.undo:
                watch.start()
                yield
        except BaseException:
            # The script may have caught `TakenOver`, and raised something else.
            if self.call is None:
                raise
        finally:
            watch.stop()

    def patch(self, module: str) -> None:
        """Applies those patches that concern `module`."""
        stop_hugging_face = functools.partial(self.stop_at, is_lightning=False)
        stop_lightning = functools.partial(self.stop_at, is_lightning=True)
        # Prefer the private training loop, which starts after `train` has prepared the model. Patch
        # `Trainer.train` if that private method does not exist.
        if patches.HUGGING_FACE_TRAINING.values():
            self.apply(patches.HUGGING_FACE_TRAINING, stop_hugging_face, module)
        else:
            self.apply(patches.HUGGING_FACE_TRAIN, stop_hugging_face, module)
        self.apply(patches.LIGHTNING_TRAINING, stop_lightning, module)
        if not self.is_main:
            return
        if module in patches.HUGGING_FACE_DEVICE.modules:
            logging.getLogger(module).addFilter(is_not_about_process_group)
        if module in patches.LIGHTNING_HARDWARE.modules:
            # An older Trainer would fail on the overridden arguments, before the adapter's check.
            package = sys.modules[module.partition(".")[0]]
            patches.LIGHTNING_HARDWARE.library.require(getattr(package, "__version__", ""))
        select_device = functools.partial(on_device, on_gpu=self.on_gpu)
        self.apply(patches.HUGGING_FACE_DEVICE, select_device, module)
        self.apply(patches.LIGHTNING_HARDWARE, without_hardware, module)

    def apply(self, patch: Patch, wrapper: Callable[[Any], Any], module: str | None = None) -> None:
        def wrap(_name: str, original: Any) -> Any:
            return functools.wraps(original)(wrapper(original))

        self.undo.enter_context(patch.wrap(wrap, module))

    def stop_at(self, original: Callable[..., Any], is_lightning: bool) -> Callable[..., NoReturn]:
        """Returns a function that records a call of `original`, and stops the script."""

        def take_over(*arguments: Any, **options: Any) -> NoReturn:
            named = dict(signature(original).bind(*arguments, **options).arguments)
            trainer = named.pop("self")
            if self.call is None:
                trainer_options = vars(trainer).get("convoy_options", {})
                line = self.calling_line()
                self.call = TrainerCall(is_lightning, trainer, named, trainer_options, line)
                # The script must not save its untrained model in a `finally` block as it unwinds.
                saving = patches.LIGHTNING_SAVING if is_lightning else patches.HUGGING_FACE_SAVING
                self.apply(saving, lambda _original: stop)
            raise TakenOver

        def stop(*_arguments: Any, **_options: Any) -> NoReturn:
            raise TakenOver

        return take_over


def is_not_about_process_group(record: logging.LogRecord) -> bool:
    """transformers warns about Convoy's process group, and suggests torchrun."""
    return "process group is initialized" not in str(record.msg)


def on_device(check_arguments: Callable[[Any], None], on_gpu: bool) -> Callable[[Any], None]:
    """Wraps `TrainingArguments.__post_init__` to select this worker's device."""

    def check_for_worker(arguments: Any) -> None:
        arguments.use_cpu = not on_gpu
        tf32 = arguments.tf32
        # transformers refuses TF32 without a GPU, but such a script is often checked on a CPU.
        arguments.tf32 = tf32 if on_gpu else None
        check_arguments(arguments)
        arguments.tf32 = tf32

    return check_for_worker


def without_hardware(construct: Callable[..., None]) -> Callable[..., None]:
    """Wraps Lightning's `Trainer.__init__` to record its options and override its hardware."""
    defaults = {
        name: parameter.default for name, parameter in signature(construct).parameters.items()
    }

    def construct_on_cpu(trainer: Any, **options: Any) -> None:
        trainer.convoy_options = {
            name: value
            for name, value in options.items()
            if name not in defaults or value != defaults[name]
        }
        construct(trainer, **options | LIGHTNING_HARDWARE)

    return construct_on_cpu


def starts_a_trainer(sources: list[bytes]) -> bool:
    """Guesses whether the script's `__main__` block starts a Trainer. `sources` holds the job's
    source files, with the script first.
    """
    return b"__main__" in sources[0] and has_trainer_call(sources)


def has_trainer_call(sources: list[bytes]) -> bool:
    """Guesses whether the files have a call that starts a Trainer, even one that never runs."""
    nodes = [node for source in sources for node in ast.walk(ast.parse(source))]
    imported = {
        alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names
    }
    imported |= {node.module for node in nodes if isinstance(node, ast.ImportFrom) and node.module}
    packages = {name.partition(".")[0] for name in imported}
    calls = {
        ast.unparse(node.func).rpartition(".")[2] for node in nodes if isinstance(node, ast.Call)
    }
    has_trainer = any(b"Trainer" in source or b"LightningCLI" in source for source in sources)
    return has_trainer and any(
        package in packages and calls.intersection(names)
        for package, names in STARTING_CALLS.items()
    )

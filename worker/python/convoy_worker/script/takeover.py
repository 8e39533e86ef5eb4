"""Intercepts a script's call that starts a Hugging Face or Lightning Trainer. The script is stopped
at that call, and Convoy keeps the Trainer to run the training itself.
"""

import ast
import contextlib
import functools
import logging
import sys
import types
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from importlib import machinery
from inspect import signature
from typing import Any

HUGGING_FACE = "transformers.trainer"
HUGGING_FACE_ARGUMENTS = "transformers.training_args"
LIGHTNING = ("lightning.pytorch.trainer.trainer", "pytorch_lightning.trainer.trainer")
# These override the arguments of Lightning's Trainer, which would otherwise reject hardware that
# this worker lacks, or start processes of its own.
LIGHTNING_HARDWARE = {
    "accelerator": "cpu",
    "devices": 1,
    "num_nodes": 1,
    "strategy": "auto",
    "precision": None,
    "sync_batchnorm": False,
}
SAVING_METHODS = ("save_model", "push_to_hub", "save_checkpoint")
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
    def __init__(self, is_main: bool, on_gpu: bool, calling_line: Callable[[], str]) -> None:
        self.is_main = is_main
        self.on_gpu = on_gpu
        self.calling_line = calling_line
        self.call: TrainerCall | None = None
        self.patches = contextlib.ExitStack()

    @contextlib.contextmanager
    def intercepting(self) -> Iterator[None]:
        """Patches the Trainers within the block. Afterwards, `call` is set if one was started."""
        sys.meta_path.insert(0, self)
        try:
            with self.patches:
                yield
        except BaseException:
            # The script may have caught `TakenOver`, and raised something else.
            if self.call is None:
                raise
        finally:
            sys.meta_path.remove(self)

    def find_spec(
        self, name: str, path: Sequence[str] | None, _target: object = None, /
    ) -> machinery.ModuleSpec | None:
        """An import hook. A library takes seconds to import, so patch it only on demand."""
        spec = (
            machinery.PathFinder.find_spec(name, path)
            if name in (HUGGING_FACE, HUGGING_FACE_ARGUMENTS, *LIGHTNING)
            else None
        )
        if spec and spec.loader:
            execute = spec.loader.exec_module

            def execute_and_patch(module: types.ModuleType) -> None:
                execute(module)
                self.patch(name, module)

            vars(spec.loader)["exec_module"] = execute_and_patch
        return spec

    def patch(self, name: str, module: Any) -> None:
        if name == HUGGING_FACE:
            # Stop at the inner loop if possible, because `train` first runs `model_init` and
            # prepares the model.
            has_loop = hasattr(module.Trainer, "_inner_training_loop")
            self.stop_at(
                module.Trainer, "_inner_training_loop" if has_loop else "train", is_lightning=False
            )
        elif name in LIGHTNING:
            self.stop_at(module.Trainer, "fit", is_lightning=True)
        if self.is_main and name == HUGGING_FACE_ARGUMENTS:
            # The library warns about Convoy's process group and suggests torchrun, so hide that
            # warning.
            logging.getLogger(name).addFilter(
                lambda record: "process group is initialized" not in str(record.msg)
            )
            self.replace(
                module.TrainingArguments,
                "__post_init__",
                on_device(module.TrainingArguments.__post_init__, self.on_gpu),
            )
        elif self.is_main and name in LIGHTNING:
            self.replace(module.Trainer, "__init__", without_hardware(module.Trainer.__init__))

    def stop_at(self, trainer_type: Any, method: str, is_lightning: bool) -> None:
        original = getattr(trainer_type, method)

        def take_over(*arguments: Any, **options: Any) -> None:
            named = dict(signature(original).bind(*arguments, **options).arguments)
            trainer = named.pop("self")
            if self.call is None:
                self.call = TrainerCall(
                    is_lightning,
                    trainer,
                    named,
                    vars(trainer).get("convoy_options", {}),
                    self.calling_line(),
                )
                # Block the saving methods too, because the script may catch the exception and go on
                # to save an untrained model.
                for name in SAVING_METHODS:
                    if hasattr(trainer_type, name):
                        self.replace(trainer_type, name, stop)
            raise TakenOver

        def stop(*_arguments: Any, **_options: Any) -> None:
            raise TakenOver

        self.replace(trainer_type, method, take_over)

    def replace(self, owner: Any, name: str, function: Callable[..., Any]) -> None:
        original = getattr(owner, name)
        self.patches.callback(setattr, owner, name, original)
        setattr(owner, name, functools.wraps(original)(function))


def on_device(check_arguments: Callable[[Any], None], on_gpu: bool) -> Callable[[Any], None]:
    """Wraps `TrainingArguments.__post_init__` to select this worker's device. The Trainer moves
    batches to that device, and without a GPU the arguments reject bf16 unless `use_cpu` is set.
    """

    def check_for_worker(arguments: Any) -> None:
        arguments.use_cpu = not on_gpu
        check_arguments(arguments)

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
    if b"__main__" not in sources[0]:
        return False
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

"""Intercepts a script's call that starts a Hugging Face or Lightning Trainer. A worker stops the
script at that call, and keeps the Trainer to run the training itself. The package `finishing` later
starts the script again, and lets the same call return.
"""

import ast
import contextlib
import functools
import linecache
import logging
import os
import re
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass, field
from inspect import signature
from pathlib import Path
from types import FrameType
from typing import Any, NoReturn

from convoy_worker.patches import Patch
from convoy_worker.patches import takeover as patches
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.import_watch import ImportWatch
from convoy_worker.process.job_code import Job, is_job_code
from convoy_worker.script import trackers
from convoy_worker.script.hardware import on_device, options_of, without_hardware
from convoy_worker.script.seeding import save_global_generators

PATCHED_MODULES = (
    *patches.HUGGING_FACE_TRAINING.modules,
    *patches.HUGGING_FACE_DEVICE.modules,
    *patches.HUGGING_FACE_TRACKERS.modules,
    *patches.LIGHTNING_TRAINING.modules,
    *patches.LIGHTNING_RATE_FINDER.modules,
    *patches.LIGHTNING_LOGGERS.modules,
    *patches.LIGHTNING_CONFIG_FILE.modules,
)
# The names of the calls that start training, by package.
STARTING_CALLS = {
    "transformers": ("train", "hyperparameter_search"),
    "lightning": ("fit", "LightningCLI"),
    "pytorch_lightning": ("fit", "LightningCLI"),
}
# A line that reads the world size is harmless if it prints, or if it compares or selects samples
# without scaling anything.
PRINTING_LINE = re.compile(r"""\s*(print\(|[\w.]+\.(debug|info|print|warning)\(|\+? ?f["'])""")
SELECTING_LINE = re.compile(
    r"[^*/]*((world_size(\(\))?|WORLD_SIZE.*\)) *[<>=!]=? *\d|rank|num_replicas)[^*/]*"
)
# A line that uses the value of WORLD_SIZE, as opposed to testing whether it is set.
COUNTING_LINE = re.compile(r".*\bint\(|[^=]*= *os\.(environ|getenv).*[\])]\s*$")
# The modules whose functions lie between `os.environ` and the code that reads it.
ENVIRONMENT_MODULES = ("os", "collections.abc", "_collections_abc")
LOGGER_FILES = ("*.yaml", "events.out.*", "metrics.csv", "checkpoints/*.ckpt")
SEARCH_CURES = {
    "hyperparameter_search": "call train() instead, and try the values with `convoy sweep`",
    "scale_batch_size": "run it once without Convoy, and replace the call by its result",
}


@dataclass
class TrainerCall:
    is_lightning: bool
    trainer: Any
    # The arguments of the intercepted call, by name.
    arguments: dict[str, Any]
    # For Lightning: the arguments of the constructor that differ from their defaults. For Hugging
    # Face: the script's values of the TrainingArguments that `hardware` has reset.
    options: dict[str, Any]
    # The location of the call, such as `train.py:12`.
    line: str
    # Takes the generators of torch, `random` and NumPy back to their states at the call. Use it
    # before each hook that may split the data, so that every process gets the same split.
    restore_generators: Callable[[], None]
    # Whether the script has called `Tuner.lr_find` before.
    follows_tuner: bool
    # The lines before the call that have got a world size of 1, and may compute with it.
    world_size_lines: list[str] = field(default_factory=list)


class TakenOver(BaseException):
    """Unwinds the script. `except Exception` does not catch it."""


class Interception(ABC):
    """Patches the Trainers while the script runs. A subclass decides what training does."""

    def __init__(self, on_gpu: bool, calling_line: Callable[[], str]) -> None:
        self.on_gpu = on_gpu
        self.calling_line = calling_line
        # The first call that starts a Trainer.
        self.call: TrainerCall | None = None
        # Whether `Tuner.lr_find` is running, whose `fit()` is not the training call.
        self.is_tuning = False
        self.has_tuned = False
        self.is_stopped = False
        # The reason for stopping the script, if it is an error.
        self.error: BaseException | None = None
        # Removes the patches when `run` ends.
        self.undo = contextlib.ExitStack()

    @abstractmethod
    def patch(self, module: str) -> None:
        """Applies those patches that concern `module`."""

    @abstractmethod
    def train(self, call: TrainerCall, original: Callable[..., Any]) -> Any:
        """Runs instead of `original`, the method with which the Trainer would train."""

    def run(self, execute_script: Callable[[], None]) -> None:
        """Patches the Trainers while the script runs. Sets `call` if the script starts one."""
        watch = ImportWatch(PATCHED_MODULES, self.patch)
        try:
            with self.undo:
                watch.start()
                execute_script()
        except BaseException:
            # The script may have caught `TakenOver`, and raised something else.
            if not self.is_stopped:
                raise
        finally:
            watch.stop()
        if self.error:
            raise self.error

    def apply(self, patch: Patch, wrapper: Callable[[Any], Any], module: str | None = None) -> None:
        def wrap(_name: str, original: Any) -> Any:
            return functools.wraps(original)(wrapper(original))

        self.undo.enter_context(patch.wrap(wrap, module))

    def patch_training(self, module: str) -> None:
        for_hugging_face = functools.partial(self.intercepted, is_lightning=False)
        for_lightning = functools.partial(self.intercepted, is_lightning=True)
        # Prefer the private training loop, which starts after `train` has prepared the model. Patch
        # `Trainer.train` if that private method does not exist.
        if patches.HUGGING_FACE_TRAINING.values():
            self.apply(patches.HUGGING_FACE_TRAINING, for_hugging_face, module)
        else:
            self.apply(patches.HUGGING_FACE_TRAIN, for_hugging_face, module)
        self.apply(patches.LIGHTNING_TRAINING, for_lightning, module)

    def patch_hardware(self, module: str) -> None:
        select_device = functools.partial(on_device, on_gpu=self.on_gpu)
        self.apply(patches.HUGGING_FACE_DEVICE, select_device, module)
        select_accelerator = functools.partial(without_hardware, on_gpu=self.on_gpu)
        self.apply(patches.LIGHTNING_HARDWARE, select_accelerator, module)

    def intercepted(self, original: Callable[..., Any], is_lightning: bool) -> Callable[..., Any]:
        def record_and_train(*arguments: Any, **options: Any) -> Any:
            if self.is_tuning:
                return original(*arguments, **options)
            named = dict(signature(original).bind(*arguments, **options).arguments)
            trainer = named.pop("self")
            call = TrainerCall(
                is_lightning,
                trainer,
                named,
                options_of(trainer, is_lightning),
                self.calling_line(),
                save_global_generators(),
                self.has_tuned,
            )
            self.call = self.call or call
            return self.train(call, original)

        return record_and_train

    def tuning(self, find_rate: Callable[..., Any]) -> Callable[..., Any]:
        def find_rate_with_real_fit(tuner: Any, *arguments: Any, **options: Any) -> Any:
            self.is_tuning = True
            self.has_tuned = True
            try:
                return find_rate(tuner, *arguments, **options)
            finally:
                self.is_tuning = False
                # These logged results refer to the Trainer's strategy, which a rank replaces.
                loop = tuner._trainer.fit_loop.epoch_loop
                loop._results.clear()
                loop.val_loop._results.clear()

        return find_rate_with_real_fit

    def stop(self, error: BaseException | None = None) -> NoReturn:
        """Unwinds the script. `run` then raises `error`, which the script can't catch."""
        if not self.is_stopped:
            self.is_stopped = True
            self.error = error
            # In a `finally` block, or after a bare `except`, the model is still untrained.
            stopping = [
                patches.LIGHTNING_SAVING,
                patches.HUGGING_FACE_SAVING,
                patches.LIGHTNING_EVALUATION,
                patches.HUGGING_FACE_EVALUATION,
                patches.TORCH_SAVING,
                patches.PRETRAINED_SAVING,
            ]
            for patch in stopping:
                self.apply(patch, lambda _original: lambda *_arguments, **_options: self.stop())
        raise TakenOver


class Takeover(Interception):
    """Stops the script where it would train. That also happens without `python.main` (`is_main`),
    so that such a script gets an error instead of training.
    """

    def __init__(self, is_main: bool, on_gpu: bool, calling_line: Callable[[], str]) -> None:
        super().__init__(on_gpu, calling_line)
        self.is_main = is_main
        self.world_size_lines: list[str] = []

    def train(self, call: TrainerCall, original: Callable[..., Any]) -> NoReturn:
        if call.is_lightning:
            for logger in call.trainer.loggers:
                if hasattr(logger, "_get_next_version"):
                    # The logger remembers this, so it chooses it while it is still patched.
                    _ = logger.version
        if self.is_main:
            trackers.start_run_of(call.trainer, call.is_lightning)
        call.world_size_lines = list(dict.fromkeys(self.world_size_lines))
        self.stop()

    def patch(self, module: str) -> None:
        self.patch_training(module)
        if self.is_main and module in patches.HUGGING_FACE_DEVICE.modules:
            logging.getLogger(module).addFilter(is_not_about_process_group)
        # Without a `__main__` block, `convoy new` reaches the Trainer before it sets `python.main`.
        self.patch_hardware(module)
        self.patch_earlier_calls(module)
        self.patch_trackers(module)

    def patch_earlier_calls(self, module: str) -> None:
        """Handles what a script may do with its Trainer before it trains."""
        self.apply(patches.LIGHTNING_EVALUATION, without_process_group, module)
        self.apply(patches.HUGGING_FACE_EVALUATION, without_process_group, module)
        if self.is_main:
            self.apply(patches.LIGHTNING_RATE_FINDER, self.tuning, module)
            self.apply(patches.LIGHTNING_RATE_FINDER, without_process_group, module)
            self.apply(patches.LIGHTNING_BATCH_FINDER, self.refused, module)
            self.apply(patches.HUGGING_FACE_SEARCH, self.refused, module)
            for patch in (patches.HUGGING_FACE_WORLD, patches.LIGHTNING_WORLD):
                self.undo.enter_context(patch.wrap(self.noting_world_size, module))

    def patch_trackers(self, module: str) -> None:
        """Only the rest of the script logs and uploads, since it runs once."""
        self.apply(patches.HUGGING_FACE_TRACKERS, without_trackers, module)
        self.apply(patches.HUGGING_FACE_REPOSITORY, lambda _original: skipped(), module)
        self.apply(patches.LIGHTNING_CONFIG_FILE, lambda _original: skipped(), module)
        if not Job.is_check:
            self.apply(patches.LIGHTNING_LOG_VERSION, reusing_unlogged_version, module)
        experiment = property(mock_experiment)
        self.undo.enter_context(patches.LIGHTNING_LOGGERS.wrap(lambda *_: experiment, module))

    def run(self, execute_script: Callable[[], None]) -> None:
        if self.is_main:
            trackers.install()
            self.apply(patches.WORLD_BEFORE_TRAINING, self.one_for_job_code)
            self.apply(patches.WORLD_VARIABLE, self.noting_world_variable)
        super().run(execute_script)

    def one_for_job_code(self, get_world_size: Callable[..., int]) -> Callable[..., int]:
        def world_size(*arguments: Any, **options: Any) -> int:
            if self.note_world_size(sys._getframe(1)):
                return 1
            return get_world_size(*arguments, **options)

        return world_size

    def noting_world_variable(self, read: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
        def note_and_read(environment: Any, name: Any) -> Any:
            if environment is os.environ and name == "WORLD_SIZE":
                caller = sys._getframe(1)
                while caller.f_back and caller.f_globals.get("__name__") in ENVIRONMENT_MODULES:
                    caller = caller.f_back
                if COUNTING_LINE.match(source_line(caller)):
                    self.note_world_size(caller)
            return read(environment, name)

        return note_and_read

    def noting_world_size(self, _name: str, original: Any) -> property:
        def world_size(owner: object) -> Any:
            self.note_world_size(sys._getframe(1))
            return original.__get__(owner)

        return property(world_size)

    def note_world_size(self, caller: FrameType) -> bool:
        """Returns whether `caller` is the job's own code, before the training call."""
        file = caller.f_code.co_filename
        # The script may have imported `get_world_size` by name, and call it in a step.
        if self.is_stopped or Job.script is None or not is_job_code(file, Job.script):
            return False
        text = source_line(caller)
        if not (PRINTING_LINE.match(text) or SELECTING_LINE.fullmatch(text)):
            self.world_size_lines.append(self.calling_line())
        return True

    def refused(self, search: Callable[..., Any]) -> Callable[..., NoReturn]:
        def refuse(*_arguments: Any, **_options: Any) -> NoReturn:
            error = ScriptError(
                f"{self.calling_line()} calls {search.__name__}(), which Convoy does not support",
                cause="every worker would search on its own, and might get another result",
                hint=SEARCH_CURES[search.__name__],
                code=Code.UNSUPPORTED_FEATURE,
            )
            self.stop(error)

        return refuse


def source_line(frame: FrameType) -> str:
    return linecache.getline(frame.f_code.co_filename, frame.f_lineno)


def is_not_about_process_group(record: logging.LogRecord) -> bool:
    """transformers warns about Convoy's process group, and suggests torchrun."""
    return "process group is initialized" not in str(record.msg)


def without_process_group(method: Callable[..., Any]) -> Callable[..., Any]:
    def run_alone(*arguments: Any, **options: Any) -> Any:
        with patches.GROUP_PRESENCE.wrap(lambda _name, _original: lambda: False):
            return method(*arguments, **options)

    return run_alone


def is_tracker(callback: object) -> bool:
    """Whether this callback of a Hugging Face Trainer reports to TensorBoard, W&B or the like."""
    modules = [kind.__module__ for kind in type(callback).__mro__]
    return any(module.startswith("transformers.integrations") for module in modules)


def without_trackers(call_event: Callable[..., Any]) -> Callable[..., Any]:
    def call_other_callbacks(handler: Any, *arguments: Any, **options: Any) -> Any:
        callbacks = handler.callbacks
        handler.callbacks = [callback for callback in callbacks if not is_tracker(callback)]
        try:
            return call_event(handler, *arguments, **options)
        finally:
            handler.callbacks = callbacks

    return call_other_callbacks


def reusing_unlogged_version(next_version: Callable[[Any], int]) -> Callable[[Any], int]:
    """A folder without logs or checkpoints comes from a worker, in which a Trainer writes none."""

    def choose_version(logger: Any) -> int:
        version = next_version(logger)
        latest = Path(logger.root_dir, f"version_{version - 1}")
        has_logs = any(next(latest.glob(pattern), None) for pattern in LOGGER_FILES)
        return version - 1 if latest.is_dir() and not has_logs else version

    return choose_version


def skipped() -> Callable[..., None]:
    return lambda *_arguments, **_options: None


def mock_experiment(_logger: object) -> Any:
    """Unlike Lightning's own dummy, this accepts chains such as `experiment.config.update()`."""
    # Import lazily, because that takes a tenth of a second.
    from unittest.mock import MagicMock

    return MagicMock()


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
    # The call of a subclass, as of LightningCLI, counts as one of its bases.
    for node in nodes:
        if isinstance(node, ast.ClassDef) and node.name in calls:
            calls.update(ast.unparse(base).rpartition(".")[2] for base in node.bases)
    has_trainer = any(b"Trainer" in source or b"LightningCLI" in source for source in sources)
    return has_trainer and any(
        package in packages and calls.intersection(names)
        for package, names in STARTING_CALLS.items()
    )

"""Makes a Hugging Face or Lightning Trainer use this process's one device, whatever hardware the
script names. The Trainer would otherwise reject hardware that is missing, or start processes of its
own. `options_of` returns what the script asked for.
"""

import contextlib
import os
import sys
from collections.abc import Callable, Iterator
from inspect import signature
from typing import Any

from convoy_worker.patches import takeover as patches

LIGHTNING_HARDWARE = {"devices": 1, "num_nodes": 1, "strategy": "auto", "sync_batchnorm": False}
# The TrainingArguments that need several processes, or a library for them.
HUGGING_FACE_HARDWARE = ("ddp_backend", "deepspeed", "fsdp")
OPTIONS_ATTRIBUTE = "convoy_options"
SLURM_TASKS_VARIABLE = "SLURM_NTASKS"


def options_of(trainer: Any, is_lightning: bool) -> dict[str, Any]:
    return vars(trainer if is_lightning else trainer.args).get(OPTIONS_ATTRIBUTE, {})


def on_device(check_arguments: Callable[[Any], None], on_gpu: bool) -> Callable[[Any], None]:
    """Wraps `TrainingArguments.__post_init__`."""

    def check_for_device(arguments: Any) -> None:
        arguments.use_cpu = not on_gpu
        reset_distributed_arguments(arguments)
        tf32 = arguments.tf32
        # transformers refuses TF32 without a GPU, but such a script is often checked on a CPU.
        arguments.tf32 = tf32 if on_gpu else None
        check_arguments(arguments)
        arguments.tf32 = tf32
        # With several GPUs, the Trainer would use DataParallel.
        arguments._n_gpu = min(arguments.n_gpu, 1)

    return check_for_device


def reset_distributed_arguments(arguments: Any) -> None:
    for name in HUGGING_FACE_HARDWARE:
        if value := getattr(arguments, name, None):
            vars(arguments).setdefault(OPTIONS_ATTRIBUTE, {})[name] = value
            setattr(arguments, name, arguments.__dataclass_fields__[name].default)


def without_hardware(construct: Callable[..., None], on_gpu: bool) -> Callable[..., None]:
    """Wraps Lightning's `Trainer.__init__`."""
    defaults = {
        name: parameter.default for name, parameter in signature(construct).parameters.items()
    }
    package = sys.modules[construct.__module__.partition(".")[0]]

    def construct_on_device(trainer: Any, **options: Any) -> None:
        # An older Trainer would fail on the overridden arguments, before the adapter's check.
        patches.LIGHTNING_HARDWARE.library.require(getattr(package, "__version__", ""))
        vars(trainer)[OPTIONS_ATTRIBUTE] = {
            name: value
            for name, value in options.items()
            if name not in defaults or value != defaults[name]
        }
        device = {"accelerator": "cuda" if on_gpu else "cpu"}
        with outside_slurm():
            construct(trainer, **options | LIGHTNING_HARDWARE | device)

    return construct_on_device


@contextlib.contextmanager
def outside_slurm() -> Iterator[None]:
    """The tasks of a Slurm step are Convoy's nodes. Lightning would take them for its ranks, and
    reject `srun --ntasks`.
    """
    tasks = os.environ.pop(SLURM_TASKS_VARIABLE, None)
    try:
        yield
    finally:
        if tasks is not None:
            os.environ[SLURM_TASKS_VARIABLE] = tasks

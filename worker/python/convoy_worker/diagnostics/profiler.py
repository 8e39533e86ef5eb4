"""Records operators with PyTorch's profiler, for `convoy profile` and `convoy replay --profile`.

It uses the lower of PyTorch's two interfaces. `torch.profiler` imports the compiler when it starts,
which takes seconds and would change the process in the middle of training.
"""

import contextlib
import gc
import os
from collections.abc import Callable
from typing import Any, ClassVar

import torch
from torch.autograd import profiler

from convoy_worker import patches

# A log level that silences all messages of Kineto, the library behind the profiler.
SILENT_LOG_LEVEL = "6"
OWN_PROFILER = "the script runs PyTorch's profiler itself"


class Profiler:
    """Records from its creation until `finish`. A process can have only one active profiler, so
    this one gives way to the script's own.
    """

    active: ClassVar["Profiler | None"] = None

    def __init__(self, on_gpu: bool, has_ranks: bool, with_shapes: bool) -> None:
        # Why the recording lacks some operators, if it does.
        self.limitation: str | None = None
        self.profile: Any = None
        self.patch = contextlib.ExitStack()
        if is_script_profiling():
            self.limitation = f"no operators were recorded, because {OWN_PROFILER}"
            return
        self.profile = create_profile(on_gpu, has_ranks, with_shapes)
        self.profile.__enter__()
        self.patch = patches.PROFILER_START.wrap(stopping_active_profiler)
        Profiler.active = self

    def stop(self) -> None:
        if Profiler.active is self:
            self.profile.__exit__(None, None, None)
            self.patch.close()
            Profiler.active = None

    def finish(self, trace: str) -> str | None:
        """Writes the trace as JSON for Perfetto. Returns why it lacks operators, if it does."""
        self.stop()
        if self.profile is not None:
            self.profile.export_chrome_trace(trace)
        return self.limitation


def stop_early(reason: str) -> None:
    """Stops any recording of operators. Training goes on even if that fails."""
    active = Profiler.active
    if active is None:
        return
    # Older versions of torch refuse this on a rank's thread. `finish` then stops the profiler.
    with contextlib.suppress(RuntimeError):
        active.stop()
        active.limitation = f"later operators were not recorded, because {reason}"


def stopping_active_profiler(_name: str, start: Callable[..., None]) -> Callable[..., None]:
    def stop_and_start(*arguments: Any) -> None:
        stop_early(OWN_PROFILER)
        start(*arguments)

    return stop_and_start


def is_script_profiling() -> bool:
    """Whether a profiler of the script is recording or warming up. torch has no flag for the
    latter, so this looks at all profilers that exist.
    """
    for candidate in gc.get_referrers(profiler.profile):
        if type(candidate) is profiler.profile:
            has_results = candidate.kineto_results is not None
            if candidate.enabled and candidate.entered and not has_results:
                return True
    return bool(torch.autograd._profiler_enabled())


def create_profile(on_gpu: bool, has_ranks: bool, with_shapes: bool) -> Any:
    if not on_gpu:
        # A CUDA build of torch would report the missing driver as an error.
        os.environ.setdefault("KINETO_LOG_LEVEL", SILENT_LOG_LEVEL)
    options: dict[str, Any] = {
        "use_device": "cuda" if on_gpu else None,
        "use_kineto": True,
        "record_shapes": with_shapes,
    }
    if has_ranks:
        # Each of a worker's ranks runs on its own thread. Older versions of torch lack this option,
        # and record only the current thread.
        with contextlib.suppress(TypeError):
            options["experimental_config"] = torch.profiler._ExperimentalConfig(
                profile_all_threads=True
            )
    create: Callable[..., Any] = profiler.profile
    return create(**options)

"""Profiles a training step with PyTorch's profiler while `convoy replay` runs that step again."""

import contextlib
import os
from typing import Any, NamedTuple

import torch
from torch.profiler import ProfilerActivity

# A log level that silences all messages of Kineto, the library behind the profiler.
SILENT_LOG_LEVEL = "6"


class OperatorCost(NamedTuple):
    name: str
    calls: int
    # The operator's own time in microseconds, excluding the operators that it calls.
    cpu_us: float
    gpu_us: float


class Profiler:
    def __init__(self, on_gpu: bool) -> None:
        if not on_gpu:
            # Silence Kineto, because a CUDA build of torch would report the missing driver as an
            # error.
            os.environ.setdefault("KINETO_LOG_LEVEL", SILENT_LOG_LEVEL)
        activities = [ProfilerActivity.CPU]
        if on_gpu:
            activities.append(ProfilerActivity.CUDA)
        options: dict[str, Any] = {}
        # Profile all threads, since each of a worker's ranks runs on its own. Older versions of
        # torch lack this option, and record only the current thread.
        with contextlib.suppress(TypeError):
            options["experimental_config"] = torch.profiler._ExperimentalConfig(
                profile_all_threads=True
            )
        # Without `acc_events`, torch warns of losing the events of earlier cycles.
        self.profile = torch.profiler.profile(
            activities=activities, record_shapes=True, acc_events=True, **options
        )
        self.profile.start()

    def finish(self, trace: str) -> list[OperatorCost]:
        """Writes the trace as JSON for Perfetto, and returns the cost of each operator."""
        self.profile.stop()
        self.profile.export_chrome_trace(trace)
        # Keep only CPU events: a GPU kernel's time is included in the operator that launched it.
        operators = [
            event
            for event in self.profile.key_averages()
            if event.device_type == torch.autograd.DeviceType.CPU
        ]
        return [
            OperatorCost(
                event.key, event.count, event.self_cpu_time_total, event.self_device_time_total
            )
            for event in operators
        ]

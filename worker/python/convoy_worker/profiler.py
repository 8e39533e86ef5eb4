"""Records a replayed step with PyTorch's profiler."""

import contextlib
import os
from typing import Any, NamedTuple

import torch
from torch.profiler import ProfilerActivity

# Above the levels of all messages of Kineto, the library behind the profiler.
SILENT_LOG_LEVEL = "6"


class OperatorCost(NamedTuple):
    name: str
    calls: int
    # Without the operators that it calls.
    cpu_us: float
    gpu_us: float


class Profiler:
    def __init__(self, on_gpu: bool) -> None:
        if not on_gpu:
            # A build for CUDA reports the missing driver as an error.
            os.environ.setdefault("KINETO_LOG_LEVEL", SILENT_LOG_LEVEL)
        activities = [ProfilerActivity.CPU, *([ProfilerActivity.CUDA] if on_gpu else [])]
        options: dict[str, Any] = {}
        # Each of a worker's ranks has a thread. Older versions of torch record only this one.
        with contextlib.suppress(TypeError):
            options["experimental_config"] = torch.profiler._ExperimentalConfig(profile_all_threads=True)
        # Without `acc_events`, torch warns of losing the events of earlier cycles.
        self.profile = torch.profiler.profile(activities=activities, record_shapes=True, acc_events=True, **options)
        self.profile.start()

    def finish(self, trace: str) -> list[OperatorCost]:
        """Writes the trace, in the JSON format that Perfetto opens."""
        self.profile.stop()
        self.profile.export_chrome_trace(trace)
        # A kernel is counted with the operator that launched it.
        operators = [event for event in self.profile.key_averages() if event.device_type == torch.autograd.DeviceType.CPU]
        return [OperatorCost(event.key, event.count, event.self_cpu_time_total, event.self_device_time_total) for event in operators]

"""Records a replayed step with PyTorch's profiler."""

import contextlib
from typing import Any, NamedTuple

import torch
from torch.profiler import ProfilerActivity


class OperatorCost(NamedTuple):
    name: str
    calls: int
    # Without the operators that it calls.
    cpu_us: float
    gpu_us: float


class Profiler:
    def __init__(self, on_gpu: bool) -> None:
        activities = [ProfilerActivity.CPU, *([ProfilerActivity.CUDA] if on_gpu else [])]
        options: dict[str, Any] = {}
        # Each of a worker's ranks has a thread. Older versions of torch record only this one.
        with contextlib.suppress(TypeError):
            options["experimental_config"] = torch.profiler._ExperimentalConfig(profile_all_threads=True)
        self.profile = torch.profiler.profile(activities=activities, record_shapes=True, **options)
        self.profile.start()

    def finish(self, trace: str) -> list[OperatorCost]:
        """Writes the trace, in the JSON format that Perfetto opens."""
        self.profile.stop()
        self.profile.export_chrome_trace(trace)
        # A kernel is counted with the operator that launched it.
        operators = [event for event in self.profile.key_averages() if event.device_type == torch.autograd.DeviceType.CPU]
        return [OperatorCost(event.key, event.count, event.self_cpu_time_total, event.self_device_time_total) for event in operators]

"""Carries the settings that PyTorch and Python keep for each thread into the ranks' threads.

The script is imported and set up on the main thread, where a single rank also runs its steps.
Several ranks must compute the same on their own threads. The handling of denormal numbers needs no
copy, because a new thread inherits it.
"""

import contextvars
from collections.abc import Callable
from typing import Any

import torch

AUTOCAST_DEVICES = ("cpu", "cuda")


class ThreadSettings:
    """The settings of the thread that creates this object."""

    def __init__(self) -> None:
        # Context variables hold NumPy's error handling, and options of newer versions of torch.
        self.context = contextvars.copy_context()
        self.default_device = torch.get_default_device()
        self.is_grad_enabled = torch.is_grad_enabled()
        self.autocast = {
            device: (torch.is_autocast_enabled(device), torch.get_autocast_dtype(device))
            for device in AUTOCAST_DEVICES
        }
        self.caches_casts = torch.is_autocast_cache_enabled()
        self.threads = torch.get_num_threads()
        self.stream = torch.cuda.current_stream() if torch.cuda.is_initialized() else None

    def run(self, work: Callable[[], Any]) -> Any:
        """Gives the calling thread these settings, and returns the result of `work`."""
        if torch.get_default_device() != self.default_device:
            # Any default device, even the CPU, makes every call of torch slower.
            is_cpu = self.default_device.type == "cpu"
            torch.set_default_device(None if is_cpu else self.default_device)
        torch.set_grad_enabled(self.is_grad_enabled)
        for device, (is_enabled, dtype) in self.autocast.items():
            torch.set_autocast_enabled(device, is_enabled)
            torch.set_autocast_dtype(device, dtype)
        torch.set_autocast_cache_enabled(self.caches_casts)
        # Setting the number empties oneDNN's caches, so don't repeat it.
        if torch.get_num_threads() != self.threads:
            torch.set_num_threads(self.threads)
        if self.stream is not None and torch.cuda.current_stream() != self.stream:
            torch.cuda.set_stream(self.stream)
        return self.context.run(work)

"""The model that all systems train in `convoy bench spares`. It sleeps as if waiting for a GPU."""

import os
import time
from pathlib import Path

import torch


class SleepingNet(torch.nn.Linear):
    """A linear model whose forward pass sleeps for `shard_s` seconds.

    The benchmark scales the sleep through files in `folder`: the number in `factor` applies to all
    processes. Without that file, the number in `factor-PID` applies to the process with that PID.
    """

    def __init__(self, shard_s: float, load_s: float, folder: str) -> None:
        super().__init__(28 * 28, 10, bias=False)
        self.shard_s, self.load_s, self.folder = shard_s, load_s, Path(folder)

    def wait_until_loaded(self) -> None:
        """Sleeps until this process is `load_s` old."""
        fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
        started_s = int(fields[19]) / os.sysconf("SC_CLK_TCK")  # `starttime` in proc(5)
        time.sleep(max(0.0, started_s + self.load_s - time.clock_gettime(time.CLOCK_BOOTTIME)))

    def forward(self, images: torch.Tensor, sleeps: bool = True) -> torch.Tensor:
        if sleeps:
            files = (self.folder / "factor", self.folder / f"factor-{os.getpid()}")
            time.sleep(
                self.shard_s
                * next((float(file.read_text()) for file in files if file.exists()), 1.0)
            )
        return super().forward(images.flatten(1))

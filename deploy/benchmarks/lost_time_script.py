"""The script of lost_time.py's jobs. Its steps sleep instead of computing, so that they take the
same time on a busy machine. Each process notes its start and its steps in a file of its own.
"""

import contextlib
import json
import os
import signal
import time
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

PLANTED_LOSS = os.environ["PLANTED_LOSS"]
CLEAN_STEPS = int(os.environ["CLEAN_STEPS"])
STEP_SECONDS = float(os.environ["STEP_SECONDS"])
NOTES = Path(os.environ["NOTES_FOLDER"])
# A link to the process id of one worker, which appears after the clean steps.
VICTIM = NOTES / "victim"
SLOW_START_SECONDS = 160 * STEP_SECONDS
SLOW_REPLACEMENT_SECONDS = 400 * STEP_SECONDS
# Frozen weights of 256 MB make checkpoints long.
FROZEN_WEIGHTS = 1 << 26
SAMPLES = 4096


def note(value: object) -> None:
    with (NOTES / f"{os.getpid()}.jsonl").open("a") as file:
        print(json.dumps(value), file=file)


def process_start() -> float:
    ticks = int(Path("/proc/self/stat").read_text().rpartition(")")[2].split()[19])
    age = time.clock_gettime(time.CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK")
    return time.time() - age


def is_victim() -> bool:
    """True in the first process that asks."""
    with contextlib.suppress(FileExistsError):
        VICTIM.symlink_to(str(os.getpid()))
    return VICTIM.readlink().name == str(os.getpid())


class Samples(torch.utils.data.Dataset[Tensor]):
    def __len__(self) -> int:
        return SAMPLES

    def __getitem__(self, index: int) -> Tensor:
        # Workers wait for these samples in different steps.
        if PLANTED_LOSS == "loader" and VICTIM.is_symlink() and index % 4 == 0:
            time.sleep(6 * STEP_SECONDS)
        return torch.full((8,), index / SAMPLES)


def dataset() -> Samples:
    if PLANTED_LOSS == "start":
        time.sleep(SLOW_START_SECONDS)
    if PLANTED_LOSS == "kill" and VICTIM.is_symlink():
        time.sleep(SLOW_REPLACEMENT_SECONDS)
    return Samples()


def model() -> nn.Module:
    network = nn.Linear(8, 1)
    if PLANTED_LOSS == "checkpoints":
        frozen = nn.Parameter(torch.ones(FROZEN_WEIGHTS), requires_grad=False)
        network.register_parameter("frozen", frozen)
    return network


def optimizer(model: nn.Linear, steps: int) -> Any:
    return torch.optim.SGD([model.weight, model.bias], 0.01)


def loss(model: nn.Module, batch: Tensor, progress: Any) -> Any:
    # Step 0 is also computed by the checks before the job.
    if progress.step > 0:
        note([progress.step, time.time()])
    if progress.step > CLEAN_STEPS and is_victim():
        if PLANTED_LOSS == "worker":
            time.sleep(2 * STEP_SECONDS)
        if PLANTED_LOSS == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
    time.sleep(STEP_SECONDS)
    return model(batch).square().mean()


note(process_start())

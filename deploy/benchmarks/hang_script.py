"""The script of hang.py's jobs. Its steps sleep instead of computing, so that they take the same
time on a busy machine. Each process notes its steps in a file of its own.
"""

import ctypes
import json
import os
import time
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

HANG_STEP = int(os.environ["HANG_STEP"])
STEP_SECONDS = float(os.environ["STEP_SECONDS"])
NOTES = Path(os.environ["NOTES_FOLDER"])


def dataset() -> Any:
    return torch.utils.data.TensorDataset(torch.ones(4096, 8))


def model() -> nn.Module:
    return nn.Linear(8, 1)


def optimizer(model: nn.Module, steps: int) -> Any:
    return torch.optim.SGD(model.parameters(), 0.01)


def hang_unless_another_has() -> None:
    try:
        with (NOTES / "hang.json").open("x") as file:
            json.dump(time.time(), file)
    except FileExistsError:
        return
    # This call holds the GIL, and only SIGKILL ends it.
    while True:
        ctypes.PyDLL(None).pause()


def loss(model: nn.Module, batch: list[Tensor], progress: Any) -> Any:
    # Step 0 is also computed by the checks before the job.
    if progress.step > 0:
        with (NOTES / f"{os.getpid()}.steps").open("a") as file:
            print(time.time(), file=file)
        if progress.step == HANG_STEP:
            hang_unless_another_has()
        time.sleep(STEP_SECONDS)
    return model(batch[0]).square().mean()

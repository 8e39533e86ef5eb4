"""Lets a test act in the middle of a step, through files in the folder `data`.

`N.kill` kills one worker in step N. With `N.hold`, the workers create `N.held` in step N, and wait
until `N.hold` is gone.
"""

import functools
import os
import signal
import time
from pathlib import Path

FOLDER = Path("data")


def install(script):
    """Wraps the `step` or the `loss` among a script's globals."""
    name = "step" if "step" in script else "loss"
    function = script[name]

    @functools.wraps(function)
    def wrapper(state, batch, progress, **parameters):
        act(progress.step)
        return function(state, batch, progress, **parameters)

    script[name] = wrapper


def act(step):
    while (FOLDER / f"{step}.hold").exists():
        (FOLDER / f"{step}.held").touch()
        time.sleep(0.02)
    try:
        (FOLDER / f"{step}.kill").unlink()
    except FileNotFoundError:
        return
    os.kill(os.getpid(), signal.SIGKILL)

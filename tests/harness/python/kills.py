"""Kills one worker between the forward and backward pass of each step N with a file `N.kill`."""

import functools
import os
import signal


def install(script):
    """Wraps the `loss` or `training_step` among a script's globals."""
    if "loss" in script:
        script["loss"] = with_kills(script["loss"], lambda model, batch, progress: progress.step)
    for value in script.values():
        if isinstance(value, type) and "training_step" in vars(value):
            value.training_step = with_kills(
                value.training_step, lambda module, *_: module.global_step
            )


def with_kills(function, step_of):
    @functools.wraps(function)
    def wrapper(*arguments, **keywords):
        loss = function(*arguments, **keywords)
        step = step_of(*arguments, **keywords)
        try:
            os.unlink(f"{step}.kill")
        except FileNotFoundError:
            return loss
        os.kill(os.getpid(), signal.SIGKILL)

    return wrapper

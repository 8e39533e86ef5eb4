"""Holds a job of `ScriptJob::await_standby` until its node has a standby."""

import os
import signal
import sys
import time
from pathlib import Path

# A worker asks for a standby after this long.
TRAINING_SECONDS = 10
AWAITING_STEP = 3


def awaited_phrase():
    return Path("data/standby").read_text() if os.path.exists("data/standby") else None


def has_standby(phrase):
    logs = Path(".convoy").rglob("worker-standby-*.log")
    return any(phrase in log.read_text() for log in logs)


def count_starts():
    logs = Path(".convoy").rglob("agent.log")
    return sum(log.read_text().count("started a standby") for log in logs)


def on_step(step):
    if "stand-by" in sys.orig_argv and step > AWAITING_STEP:
        print("a former standby trains")
    if step == 1 and awaited_phrase() is not None:
        time.sleep(TRAINING_SECONDS)
    if step != AWAITING_STEP or (phrase := awaited_phrase()) is None:
        return
    try:
        os.mkdir("data/waiter")
    except FileExistsError:
        return
    while not has_standby(phrase):
        time.sleep(0.05)
    if os.path.exists("worker.kill"):
        # A standby that can't load the script is followed by another.
        while count_starts() < (2 if "can't load" in phrase else 1):
            time.sleep(0.05)
        os.kill(os.getpid(), signal.SIGKILL)

"""Kills workers at the collectives of a step, and slows a job down while a test waits for
something.

It keeps its notes in files and in the environment, where they don't count as attributes.
"""

import os
import signal
import sys
import time
from pathlib import Path

NOTES = Path("data")
Lockstep = sys.modules["convoy_worker.distributed.lockstep"].Lockstep
RankRunner = sys.modules["convoy_worker.ranks.runner"].RankRunner
plain_send = Lockstep.send
plain_train = RankRunner.train


def train(self, step, shards, is_shadow, *arguments):
    """Only real steps get here, not those of checks."""
    if is_shadow:
        (NOTES / f"{os.getpid()}.spare").touch()
    if (NOTES / "await-spare").exists() and not any(NOTES.glob("*.spare")):
        # Ever slower, so that the job outlasts the loading of a worker on a busy machine.
        time.sleep(0.5 * step)
    os.environ.update(STEP=str(step), CALLS="0")
    try:
        result = plain_train(self, step, shards, is_shadow, *arguments)
    finally:
        del os.environ["STEP"]
    if os.environ["CALLS"] != "0":
        (NOTES / "calls").write_text(os.environ["CALLS"])
    return result


def send(self, call):
    """A file `STEP-CALL.kill` ends the owner of one rank, at that call of that step."""
    if "STEP" in os.environ and call.rank.index == 1 + int(os.environ["STEP"]) % 3:
        name = f"{os.environ['STEP']}-{os.environ['CALLS']}.kill"
        os.environ["CALLS"] = str(int(os.environ["CALLS"]) + 1)
        if (NOTES / name).exists():
            (NOTES / name).unlink()
            os.kill(os.getpid(), signal.SIGKILL)
    return plain_send(self, call)


Lockstep.send = send
RankRunner.train = train

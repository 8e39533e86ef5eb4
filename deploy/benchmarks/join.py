"""Kills one of a job's two workers, and measures how long its replacement takes to join.

Convoy's programs must be on the PATH. All times come from the script's own notes; see README.md.
"""

import argparse
import contextlib
import itertools
import json
import os
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

# Enough steps to see how long an undisturbed one takes.
WARM_UP_STEPS = 8
# The longest wait for the start, or for the replacement.
TIMEOUT_SECONDS = 600
BATCHES = {"linear": 4, "resnet18": 32}
SPEC = """name = "join"
[python]
script = "join_script.py"
[training]
epochs = 1000
global_batch = {global_batch}
data_shards = 2
[checkpoints]
folder = "checkpoints"
[env]
MODEL = "{model}"
STATE_MB = "{state_mb}"
NOTES_FOLDER = "{notes}"
"""

# When a process completed each of its steps.
StepEnds = dict[int, float]


class Result(NamedTuple):
    """In seconds."""

    step: float
    until_joined: float
    join_pause: float


LABELS = {
    "step": "an undisturbed step",
    "until_joined": "from the kill until the replacement has completed a step",
    "join_pause": "the survivor's pause for the join",
}


class Job(NamedTuple):
    process: subprocess.Popen[bytes]
    notes: Path
    output: Path

    def step_ends(self) -> dict[int, StepEnds]:
        """By process id. Leaves out a line that is still being written."""
        processes: dict[int, StepEnds] = {}
        for file in self.notes.glob("*.steps"):
            for line in file.read_text().split("\n")[:-1]:
                step, ended = line.split()
                processes.setdefault(int(file.stem), {})[int(step)] = float(ended)
        return processes

    def has_loaded_standby(self) -> bool:
        logs = self.output.parent.rglob("worker-standby-*.log")
        return any("numerics class" in log.read_text() for log in logs)

    def wait_until(self, goal: str, is_reached: Callable[[dict[int, StepEnds]], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not is_reached(self.step_ends()):
            if self.process.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"{self.output.read_text()}\nthe job did not reach {goal}")
            time.sleep(0.2)


@contextlib.contextmanager
def running_job(arguments: argparse.Namespace, folder: Path) -> Iterator[Job]:
    project = folder / "project"
    notes = folder / "notes"
    output = folder / "output.txt"
    project.mkdir()
    notes.mkdir()
    shutil.copy(Path(__file__).with_name("join_script.py"), project)
    spec = SPEC.format(**vars(arguments), global_batch=BATCHES[arguments.model], notes=notes)
    (project / "job.toml").write_text(spec)
    command = ["convoy", "run", "job.toml", "--workers", "2", "--plain", "--verbose"]
    with output.open("w") as file:
        process = subprocess.Popen(command, cwd=project, stdout=file, stderr=subprocess.STDOUT)
    try:
        yield Job(process, notes, output)
    finally:
        process.terminate()
        process.wait()
        if arguments.verbose:
            print(output.read_text())


def is_warmed_up(processes: dict[int, StepEnds]) -> bool:
    return len(processes) == 2 and all(WARM_UP_STEPS in ends for ends in processes.values())


def measure(job: Job, is_cold: bool) -> Result:
    job.wait_until("the end of its warm-up", is_warmed_up)
    if not is_cold:
        job.wait_until("a standby", lambda _: job.has_loaded_standby())
    survivor, victim = sorted(job.step_ends())
    kill_time = time.time()
    os.kill(victim, signal.SIGKILL)
    job.wait_until("a step of the replacement", lambda processes: len(processes) > 2)
    (replacement,) = job.step_ends().keys() - {survivor, victim}
    first_step = min(job.step_ends()[replacement])
    job.wait_until("that step of the survivor", lambda processes: first_step in processes[survivor])

    processes = job.step_ends()
    ends = processes[survivor]
    warm_up_ends = [ends[step] for step in range(1, WARM_UP_STEPS + 1)]
    pairs = itertools.pairwise(warm_up_ends)
    step_seconds = statistics.median(later - earlier for earlier, later in pairs)
    joined = max(ends[first_step], processes[replacement][first_step])
    return Result(
        step=step_seconds,
        until_joined=joined - kill_time,
        join_pause=joined - ends[first_step - 1] - step_seconds,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", choices=list(BATCHES), default="linear")
    parser.add_argument("--state-mb", type=int, default=1000, help="of the linear model")
    parser.add_argument("--cold", action="store_true", help="don't wait for the job's standby")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--verbose", action="store_true", help="show each run's output")
    parser.add_argument("--json", type=Path, help="write the results to this file")
    arguments = parser.parse_args()
    rounds = []
    for _ in range(arguments.rounds):
        with tempfile.TemporaryDirectory() as name, running_job(arguments, Path(name)) as job:
            rounds.append(measure(job, arguments.cold)._asdict())
    for field, label in LABELS.items():
        times = [result[field] for result in rounds]
        print(f"{label}: {statistics.median(times):.2f} s [{min(times):.2f}-{max(times):.2f}]")
    if arguments.json:
        arguments.json.write_text(json.dumps(rounds, indent=2))


if __name__ == "__main__":
    main()

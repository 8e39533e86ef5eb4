"""Measures how long it takes to replace a hung worker, in a job of two with learned timeouts.

Convoy's programs must be on the PATH. The times come from the script's own notes; see README.md.
Exits with 1 if the median time until the replacement trains is over 12 s.
"""

import argparse
import json
import shutil
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

MAX_REPLACEMENT_SECONDS = 12.0
STEP_SECONDS = 1.0
# The job has learned its timeout by then, and has a standby.
HANG_STEP = 20
SPEC = """name = "hang"
[python]
script = "hang_script.py"
[training]
steps = {steps}
evaluate_every_steps = {steps}
global_batch = 4
data_shards = 2
[checkpoints]
folder = "checkpoints"
[elastic]
learn_timeouts = true
min_workers = {min_workers}
[env]
HANG_STEP = "{hang_step}"
STEP_SECONDS = "{step_seconds}"
NOTES_FOLDER = "{notes}"
"""


class Result(NamedTuple):
    """The seconds from the start of the hang until a worker begins its next step."""

    survivor: float
    replacement: float


def read_result(notes: Path) -> Result:
    hang_time = json.loads((notes / "hang.json").read_text())
    # The other worker begins the hung step at about the time of the hang.
    after_hang = hang_time + STEP_SECONDS
    survivor, replacement = None, None
    for file in notes.glob("*.steps"):
        times = [float(line) for line in file.read_text().splitlines()]
        later = [time for time in times if time > after_hang]
        if later == times:
            replacement = later[0] - hang_time
        elif later:
            survivor = later[0] - hang_time
    if survivor is None or replacement is None:
        sys.exit("the job ended before the replacement had joined; raise --steps")
    return Result(survivor, replacement)


def measure(arguments: argparse.Namespace, folder: Path) -> Result:
    project, notes = folder / "project", folder / "notes"
    project.mkdir()
    notes.mkdir()
    shutil.copy(Path(__file__).with_name("hang_script.py"), project)
    spec = SPEC.format(
        steps=arguments.steps,
        min_workers=arguments.min_workers,
        hang_step=HANG_STEP,
        step_seconds=STEP_SECONDS,
        notes=notes,
    )
    (project / "job.toml").write_text(spec)
    command = ["convoy", "run", "job.toml", "--workers", "2"]
    run = subprocess.run(command, cwd=project, capture_output=True, text=True, check=False)
    if run.returncode != 0:
        sys.exit(run.stdout + run.stderr)
    if arguments.verbose:
        print(run.stdout + run.stderr)
    return read_result(notes)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--steps", type=int, default=26)
    parser.add_argument(
        "--min-workers",
        type=int,
        choices=[1, 2],
        default=1,
        help="with 2, the other worker waits for the replacement instead of training on",
    )
    parser.add_argument("--verbose", action="store_true", help="show each run's output")
    arguments = parser.parse_args()
    results = []
    for _ in range(arguments.rounds):
        with tempfile.TemporaryDirectory() as folder:
            result = measure(arguments, Path(folder))
        results.append(result)
        print(
            f"the other worker continues after {result.survivor:.1f} s, "
            f"and the replacement trains after {result.replacement:.1f} s",
            flush=True,
        )
    median = statistics.median(result.replacement for result in results)
    print(f"median: replaced in {median:.1f} s (goal: {MAX_REPLACEMENT_SECONDS:.0f} s)")
    sys.exit(0 if median <= MAX_REPLACEMENT_SECONDS else 1)


if __name__ == "__main__":
    main()

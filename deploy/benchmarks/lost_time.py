"""Compares what Convoy reports as lost time with the truth, in jobs with one planted loss each.

Convoy's programs must be on the PATH. The truth comes from the times that the script notes itself;
see README.md. Exits with 1 if a figure is off by more than three points, if another cause is named,
or if the accounting costs more than 0.5% of the steps' time.
"""

import argparse
import itertools
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

MAX_ERROR_POINTS = 3.0
MAX_COST_PERCENT = 0.5
# The steps before anything is planted, which show how long an undisturbed step takes.
CLEAN_STEPS = 50
# The causes that each case may be reported as.
CAUSES = {
    "loader": ["data_wait"],
    "worker": ["slow_workers"],
    "start": ["startup"],
    "kill": ["missing_workers", "recovery", "waiting"],
    "checkpoints": ["checkpoints"],
}
SPEC = """name = "lost"
[python]
script = "lost_time_script.py"
ranks = {ranks}
[training]
steps = {steps}
evaluate_every_steps = {steps}
global_batch = 2
data_shards = 2
[checkpoints]
folder = "checkpoints"
every_steps = {checkpoint_steps}
[env]
PLANTED_LOSS = "{case}"
CLEAN_STEPS = "{clean_steps}"
STEP_SECONDS = "{step_seconds}"
NOTES_FOLDER = "{notes}"
"""


class Truth(NamedTuple):
    """In seconds."""

    job: float
    productive: float
    planted: float


class Result(NamedTuple):
    """Shares are in percent of the job's time."""

    case: str
    form: str
    true_lost: float
    reported_lost: float
    true_productive: float
    reported_productive: float
    named: str
    cost: float

    def meets_goals(self) -> bool:
        errors = [
            self.reported_lost - self.true_lost,
            self.reported_productive - self.true_productive,
        ]
        is_close = all(abs(error) <= MAX_ERROR_POINTS for error in errors)
        return is_close and self.named in CAUSES[self.case] and self.cost <= MAX_COST_PERCENT


def find_truth(case: str, notes: Path, final_manifest: Path) -> Truth:
    started = float("inf")
    # When the first worker began each step.
    step_starts: dict[int, float] = {}
    for file in notes.glob("*.jsonl"):
        start, *steps = map(json.loads, file.read_text().splitlines())
        if steps:
            started = min(started, start)
        for step, began in steps:
            step_starts[step] = min(began, step_starts.get(step, began))
    times = [step_starts[step] for step in sorted(step_starts)]
    intervals = [later - earlier for earlier, later in itertools.pairwise(times)]
    step_seconds = statistics.median(intervals[:CLEAN_STEPS])
    ended = final_manifest.stat().st_mtime
    # The script does not note step 0.
    startup = times[0] - step_seconds - started
    in_steps = sum(intervals) - step_seconds * len(intervals)
    final_checkpoint = ended - times[-1] - step_seconds
    planted = {"start": startup, "checkpoints": in_steps + final_checkpoint}.get(case, in_steps)
    return Truth(ended - started, step_seconds * (len(times) + 1), planted)


def accounting_cost(logs: list[str]) -> float:
    """The workers' time in their comparisons of step times, as a percentage of their steps' time.
    It includes waiting for each other, which they would otherwise do in the next step.
    """
    text = "".join(Path(log).read_text() for log in logs)
    comparisons = re.findall(r"steps_us=(\d+) took_us=(\d+)", text)
    steps_us = sum(int(steps) for steps, _ in comparisons)
    return 100 * sum(int(took) for _, took in comparisons) / steps_us


def run_job(case: str, form: str, arguments: argparse.Namespace, folder: Path) -> Any:
    """Returns the run's summary."""
    project = folder / "project"
    project.mkdir()
    (folder / "notes").mkdir()
    shutil.copy(Path(__file__).with_name("lost_time_script.py"), project)
    spec = SPEC.format(
        case=case,
        ranks=json.dumps(form == "ranks"),
        steps=arguments.steps,
        checkpoint_steps=5 if case == "checkpoints" else arguments.steps,
        clean_steps=CLEAN_STEPS,
        step_seconds=arguments.step_ms / 1000,
        notes=folder / "notes",
    )
    (project / "job.toml").write_text(spec)
    command = ["convoy", "run", "job.toml", "--workers", "2", "--summary", "summary.json"]
    variables = {**os.environ, "CONVOY_LOG": "info,convoy::lost_time=debug"}
    run = subprocess.run(
        command, cwd=project, env=variables, capture_output=True, text=True, check=False
    )
    if run.returncode != 0:
        sys.exit(run.stdout + run.stderr)
    if arguments.verbose:
        print(run.stdout)
    return json.loads((project / "summary.json").read_text())


def measure(case: str, form: str, arguments: argparse.Namespace) -> Result:
    with tempfile.TemporaryDirectory() as name:
        summary = run_job(case, form, arguments, Path(name))
        truth = find_truth(case, Path(name) / "notes", Path(summary["checkpoint"]))
        cost = accounting_cost(summary["logs"])
    reported = summary["time"]["whole_job"]
    lost_seconds = sum(reported["lost_seconds"][cause] for cause in CAUSES[case])
    return Result(
        case,
        form,
        true_lost=100 * truth.planted / truth.job,
        reported_lost=100 * lost_seconds / reported["seconds"],
        true_productive=100 * truth.productive / truth.job,
        reported_productive=100 * reported["productive_share"],
        named=reported["largest_loss"]["cause"],
        cost=cost,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cases", nargs="+", choices=list(CAUSES), default=list(CAUSES))
    parser.add_argument("--forms", nargs="+", choices=["loss", "ranks"], default=["loss", "ranks"])
    parser.add_argument("--steps", type=int, default=300)
    parser.add_argument("--step-ms", type=float, default=50)
    parser.add_argument("--verbose", action="store_true", help="show each run's summary")
    parser.add_argument("--json", type=Path, help="write the results to this file")
    arguments = parser.parse_args()
    results = []
    for form, case in itertools.product(arguments.forms, arguments.cases):
        result = measure(case, form, arguments)
        results.append(result)
        print(
            f"{case}, {form}: lost {result.reported_lost:.1f}% (truth {result.true_lost:.1f}%), "
            f"productive {result.reported_productive:.1f}% (truth {result.true_productive:.1f}%), "
            f"named {result.named}, accounting cost {result.cost:.2f}%"
            + ("" if result.meets_goals() else ": MISSED"),
            flush=True,
        )
    if arguments.json:
        arguments.json.write_text(json.dumps([result._asdict() for result in results], indent=2))
    sys.exit(0 if all(result.meets_goals() for result in results) else 1)


if __name__ == "__main__":
    main()

"""Compares what Convoy reports as lost time with the truth, in jobs with one planted loss each.

Convoy's programs must be on the PATH. The truth comes from the times at which the steps began; see
README.md. Exits with 1 if a figure is off by more than three points, if another cause is named, or
if the accounting costs more than 0.5% of the steps' time.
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
from typing import NamedTuple

import lost_time_graph

MAX_ERROR_POINTS = 3.0
MAX_COST_PERCENT = 0.5
# The steps before anything is planted, which show how long an undisturbed step takes.
CLEAN_STEPS = 30
# The causes that each case may be reported as.
CAUSES = {
    "loader": ["data_wait"],
    "worker": ["slow_workers"],
    "start": ["startup"],
    "kill": ["missing_workers", "recovery", "waiting"],
    "checkpoints": ["checkpoints"],
}
# These losses are small in each step, so they need more steps to outweigh the start-up.
STEP_FACTORS = {"kill": 2, "checkpoints": 8}
# The cases of each form of job: scripts without and with ranks, and a built-in network.
FORMS = {"loss": list(CAUSES), "ranks": list(CAUSES), "graph": ["loader"]}
SPEC = """name = "lost"
[python]
script = "lost_time_script.py"
ranks = {ranks}
[training]
steps = {steps}
evaluate_every_steps = {steps}
global_batch = 4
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


class StepTimes(NamedTuple):
    """Unix times in seconds."""

    process_start: float
    # When each step after step 0 began.
    step_starts: list[float]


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


def read_notes(notes: Path) -> StepTimes:
    """The times of the worker that was first to start, and to begin each step."""
    started = float("inf")
    step_starts: dict[int, float] = {}
    for file in notes.glob("*.jsonl"):
        start, *steps = map(json.loads, file.read_text().splitlines())
        if steps:
            started = min(started, start)
        for step, began in steps:
            step_starts[step] = min(began, step_starts.get(step, began))
    return StepTimes(started, [step_starts[step] for step in sorted(step_starts)])


def find_truth(case: str, form: str, observed: StepTimes, final_manifest: Path) -> Truth:
    started, times = observed
    intervals = [later - earlier for earlier, later in itertools.pairwise(times)]
    if form == "graph":
        # Its steps compute, so their times vary, but only the longest one was disturbed.
        step_seconds = statistics.mean(sorted(intervals)[:-1])
    else:
        step_seconds = statistics.median(intervals[:CLEAN_STEPS])
    ended = final_manifest.stat().st_mtime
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


def start_job(project: Path) -> subprocess.Popen[bytes]:
    command = ["convoy", "run", "job.toml", "--workers", "2", "--summary", "summary.json"]
    variables = {**os.environ, "CONVOY_LOG": "info,convoy::lost_time=debug,convoy::step=trace"}
    with project.with_name("output.txt").open("w") as output:
        return subprocess.Popen(command, cwd=project, env=variables, stdout=output, stderr=output)


def wait_for_job(run: subprocess.Popen[bytes], project: Path) -> None:
    if run.wait() != 0:
        sys.exit(project.with_name("output.txt").read_text())


def run_script(case: str, form: str, arguments: argparse.Namespace, folder: Path) -> StepTimes:
    (folder / "notes").mkdir()
    project = folder / "project"
    shutil.copy(Path(__file__).with_name("lost_time_script.py"), project)
    steps = STEP_FACTORS.get(case, 1) * arguments.steps
    spec = SPEC.format(
        case=case,
        ranks=json.dumps(form == "ranks"),
        steps=steps,
        checkpoint_steps=8 if case == "checkpoints" else steps,
        clean_steps=CLEAN_STEPS,
        step_seconds=arguments.step_ms / 1000,
        notes=folder / "notes",
    )
    (project / "job.toml").write_text(spec)
    wait_for_job(start_job(project), project)
    return read_notes(folder / "notes")


def run_graph(steps: int, project: Path) -> StepTimes:
    lost_time_graph.write_project(project, steps)
    with start_job(project) as run:
        started = lost_time_graph.block_loaders(project, run, CLEAN_STEPS)
        wait_for_job(run, project)
    return StepTimes(started, lost_time_graph.step_ends(project)[:-1])


def measure(case: str, form: str, arguments: argparse.Namespace) -> Result:
    with tempfile.TemporaryDirectory() as name:
        project = Path(name) / "project"
        project.mkdir()
        if form == "graph":
            observed = run_graph(arguments.steps, project)
        else:
            observed = run_script(case, form, arguments, Path(name))
        if arguments.verbose:
            print(project.with_name("output.txt").read_text())
        summary = json.loads((project / "summary.json").read_text())
        truth = find_truth(case, form, observed, Path(summary["checkpoint"]))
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
    parser.add_argument("--forms", nargs="+", choices=list(FORMS), default=list(FORMS))
    parser.add_argument("--steps", type=int, default=150)
    parser.add_argument("--step-ms", type=float, default=50)
    parser.add_argument("--verbose", action="store_true", help="show each run's output")
    parser.add_argument("--json", type=Path, help="write the results to this file")
    arguments = parser.parse_args()
    if arguments.steps < 2 * CLEAN_STEPS:
        parser.error(f"--steps must be at least {2 * CLEAN_STEPS}")
    results = []
    for form, case in itertools.product(arguments.forms, arguments.cases):
        if case not in FORMS[form]:
            continue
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

"""Chooses the metrics that the coordinators record for a script, since their state is limited in
size. All metrics of an evaluation go to a file of the job.
"""

import json
import math

from convoy_worker.process.errors import Code, ScriptError, list_names
from convoy_worker.script.script import Script
from convoy_worker.training import reports

FOLDER = "evaluations"
# These have fields of their own in an evaluation's record, so the limit does not count them.
STANDARD_NAMES = ("accuracy", "loss")


def choose(
    script: Script, names: list[str], monitors: list[str], max_count: int, max_bytes: int
) -> list[str]:
    """Keeps the ranking metric, those in `monitors`, and as many of the other `names` as fit."""
    best_by: str | None = script.training.get("best_by")
    if best_by and best_by not in names and script.step_metrics and script.step_validation_samples:
        script.warn(
            Code.INVALID_VALUE,
            f"training.best_by is {best_by!r}, but a short validation reports only "
            f"{list_names(names) or 'nothing'}. The job fails if a whole one lacks it too",
        )
        names = [*names, best_by]
    required = [name for name in names if name in (best_by, *monitors, *STANDARD_NAMES)]
    others = [name for name in names if name not in required]
    # Only a Trainer's script is not asked to rename its metrics.
    if script.is_main:
        others = [name for name in others if 0 < len(name.encode()) <= max_bytes]
    free = max_count - sum(name not in STANDARD_NAMES for name in required)
    kept = {*required, *others[: max(free, 0)]}
    if left_out := [name for name in names if name not in kept]:
        script.notes.append(
            f"Convoy shows {len(kept)} of the script's {len(names)} metrics, without "
            f"{list_names(left_out)}. All are saved in the job's folder {FOLDER}, which "
            "`convoy fetch --files` downloads"
        )
    return [name for name in names if name in kept]


def require_ranking_metric(script: Script, metrics: dict[str, float]) -> None:
    """Call this with the results of a whole validation."""
    best_by = script.training.get("best_by")
    if best_by and best_by not in metrics:
        raise ScriptError(
            f"training.best_by is {best_by!r}, but the validation does not report that metric",
            hint=f"set it to one of {', '.join(metrics)}" if metrics else "remove that key",
            code=Code.INVALID_VALUE,
        )


def save(script: Script, steps: int, epoch: int, metrics: dict[str, float]) -> None:
    """Saves the evaluation after `steps` steps. A failed write causes only a warning."""
    values = {name: value if math.isfinite(value) else None for name, value in metrics.items()}
    text = json.dumps({"step": steps, "epoch": epoch, "metrics": values}, indent=2)
    folder = reports.OUTPUT_FOLDER / FOLDER
    try:
        reports.write_whole(folder / f"step-{steps:08}.json", f"{text}\n".encode())
    except OSError as error:
        script.warn(
            Code.FILE_ACCESS, f"the metrics could not be saved in {folder}: {error.strerror}"
        )


def are_saved() -> bool:
    """Whether a worker with this output folder has saved an evaluation of the job."""
    return (reports.OUTPUT_FOLDER / FOLDER).is_dir()

"""Sorts a Trainer's callbacks into those that run in steps, and those whose job Convoy does."""

import math
from typing import Any

from convoy_worker.frameworks.lightning.names import metric_name
from convoy_worker.frameworks.recipe import Recipe
from convoy_worker.process.needed_keys import need

# These only display or record something, or depend on the clock. They are named as strings, since
# some versions of Lightning lack some of them.
DISPLAYS = (
    "ProgressBar",
    "ModelSummary",
    "DeviceStatsMonitor",
    "ThroughputMonitor",
    "SaveConfigCallback",
    "Timer",
)
# These train on their own before the first step.
FINDERS = ("BatchSizeFinder", "LearningRateFinder")
COUNTERS = ("step", "epoch", "global_step")
# Must match `MAX_KEPT_CHECKPOINTS` in `common/src/limits.rs`.
MAX_BEST_CHECKPOINTS = 16


def is_kind(callback: Any, *names: str) -> bool:
    """Whether the callback derives from one of these classes of Lightning."""
    return any(
        kind.__name__ in names and "lightning" in kind.__module__ for kind in type(callback).__mro__
    )


def of_kind(trainer: Any, *names: str) -> list[Any]:
    return [callback for callback in trainer.callbacks if is_kind(callback, *names)]


def runs_in_steps(callback: Any) -> bool:
    return not is_kind(callback, "Checkpoint", *DISPLAYS, *FINDERS)


def monitoring_checkpoints(trainer: Any) -> list[Any]:
    checkpoints = of_kind(trainer, "ModelCheckpoint")
    return [callback for callback in checkpoints if callback.monitor not in (None, *COUNTERS)]


def ranking_callback(trainer: Any) -> Any:
    """The callback whose metric selects the best epoch, or None."""
    # The metric of a stopper that is not strict may never be logged.
    stoppers = [stopper for stopper in of_kind(trainer, "EarlyStopping") if stopper.strict]
    candidates = monitoring_checkpoints(trainer) + stoppers
    return candidates[0] if candidates else None


def plain_stopper(trainer: Any) -> Any:
    """The EarlyStopping that `training.patience` can replace, or None."""
    ranking = ranking_callback(trainer)
    for stopper in of_kind(trainer, "EarlyStopping"):
        is_ranking = ranking and (stopper.monitor, stopper.mode) == (ranking.monitor, ranking.mode)
        if is_ranking and not stopper.min_delta:
            return stopper
    return None


def declare_checkpoints(recipe: Recipe, trainer: Any, epoch_steps: int) -> None:
    """Declares the metric that selects the best epoch, and which checkpoints to keep. The job saves
    at the end of each of its epochs, which have `epoch_steps`.
    """
    periodic = filter(needs_all_candidates, of_kind(trainer, "ModelCheckpoint"))
    intervals = [epochs_between_saves(recipe, callback, epoch_steps) for callback in periodic]
    if interval := math.gcd(*intervals):
        need("checkpoints.keep_every", interval)
    ranking = ranking_callback(trainer)
    if ranking is None:
        return
    recipe.declare_ranking(metric_name(ranking.monitor), ranking.mode == "max")
    count = getattr(ranking, "save_top_k", 1)
    if count == -1 or count > 1:
        kept = MAX_BEST_CHECKPOINTS if count == -1 else min(count, MAX_BEST_CHECKPOINTS)
        need("checkpoints.keep_best", kept)
    monitors = [callback.monitor for callback in monitoring_checkpoints(trainer)]
    recipe.script.refuse_all(
        "other_monitors",
        f"the job keeps its best checkpoints by {ranking.monitor}, and none by these metrics",
        [monitor for monitor in monitors if monitor != ranking.monitor],
        "let all ModelCheckpoints monitor the same metric",
    )


def epochs_between_saves(recipe: Recipe, checkpoint: Any, epoch_steps: int) -> int:
    """0 if the ModelCheckpoint does not save at the ends of epochs."""
    steps: int = checkpoint._every_n_train_steps
    if not steps:
        return int(checkpoint.every_n_epochs)
    epochs, remainder = divmod(steps, epoch_steps)
    if not remainder:
        return epochs
    recipe.script.refuse_unless_accepted(
        "save_steps",
        f"a ModelCheckpoint keeps a file for every {steps} steps, but the job keeps checkpoints "
        f"only at multiples of {epoch_steps}",
        f"set every_n_train_steps to a multiple of {epoch_steps}",
    )
    return 0


def needs_all_candidates(checkpoint: Any) -> bool:
    """Whether this ModelCheckpoint may save other epochs than the job's best and latest."""
    skips_epochs = checkpoint.monitor is not None and checkpoint.every_n_epochs > 1
    # A counter as the monitor selects the latest few.
    max_count = 1 if checkpoint.monitor in COUNTERS else MAX_BEST_CHECKPOINTS
    return bool(checkpoint.save_top_k == -1 or checkpoint.save_top_k > max_count or skips_epochs)

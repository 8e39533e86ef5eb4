"""Sorts a Trainer's callbacks into those that run in steps, and those whose job Convoy does."""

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


def periodic_checkpoints(trainer: Any) -> list[Any]:
    return list(filter(needs_all_candidates, of_kind(trainer, "ModelCheckpoint")))


def declare_best_checkpoints(recipe: Recipe, trainer: Any) -> None:
    """Declares the metric that selects the best epoch, and how many of the best to keep."""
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


def needs_all_candidates(checkpoint: Any) -> bool:
    """Whether this ModelCheckpoint may save other epochs than the job's best and latest."""
    skips_epochs = checkpoint.monitor is not None and checkpoint.every_n_epochs > 1
    # A counter as the monitor selects the latest few.
    max_count = 1 if checkpoint.monitor in COUNTERS else MAX_BEST_CHECKPOINTS
    return bool(checkpoint.save_top_k == -1 or checkpoint.save_top_k > max_count or skips_epochs)

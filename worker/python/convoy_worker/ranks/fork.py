"""Loads the optimizers of a *fork*, which is a new job that starts from a parent job's checkpoint,
for a script that defines `setup()` and `step()`. The fork takes the parent's optimizer moments, but
keeps its own hyperparameters and learning-rate schedules.
"""

import json
from typing import Any

from torch.optim.lr_scheduler import LRScheduler

from convoy_worker.process.errors import Code, StateMismatch
from convoy_worker.process.warning_log import Warn
from convoy_worker.ranks.groups import GROUPS
from convoy_worker.ranks.state import RankState
from convoy_worker.ranks.state_parts import has_own_state, is_scheduler
from convoy_worker.state.encoding import Encoder
from convoy_worker.state.optimization import with_own_settings
from convoy_worker.state.schedules import follows_metric, is_timm_scheduler


def load_with_own_schedules(
    state: RankState, stored: dict[str, Any], has_same_optimizers: bool, warn: Warn
) -> None:
    """The optimizers and schedulers of `state` must be fresh from `setup()`. Each of torch's
    schedulers is then stepped as many times as the parent's was. `stored` holds the `state_dict` of
    each of the parent's optimizers and schedulers, by its path in the state.
    """
    replaces_scheduler = state.tracker and any(map(is_scheduler, state.tracker.created))
    if GROUPS in stored or replaces_scheduler:
        continue_parent_schedules(state, stored, has_same_optimizers)
        return
    replayed = {
        path: scheduler
        for path, scheduler in state.schedulers.items()
        if isinstance(scheduler, LRScheduler) and not follows_metric(scheduler)
    }
    # Compare the groups, which a wrapper shares with its inner optimizer. A scheduler may control
    # either of the two.
    scheduled = {
        id(group) for scheduler in replayed.values() for group in scheduler.optimizer.param_groups
    }
    optimizer_states = {}
    for path, optimizer in state.optimizers.items():
        # If the optimizer's settings are unchanged and no scheduler controls it, keep the parent's
        # parameter groups, because a step may have changed the learning rate by hand.
        if has_same_optimizers and scheduled.isdisjoint(map(id, optimizer.param_groups)):
            optimizer_states[path] = stored[path]
        else:
            optimizer_states[path] = with_own_settings(optimizer, stored[path])
    state.load_optimizers(optimizer_states)
    # Two kinds of scheduler stay as `setup()` built them: one that follows a metric, whose past
    # values are not stored, and timm's, which is given the step or epoch on each call.
    for path, scheduler in state.schedulers.items():
        if path in replayed:
            for _ in range(advances_of(stored.get(path, {}))):
                scheduler.step()
        elif path in stored and not follows_metric(scheduler) and not is_timm_scheduler(scheduler):
            scheduler.load_state_dict(stored[path])
            warn(
                Code.IGNORED_CODE,
                f"the scheduler {path!r} keeps the state and the settings that it had in the "
                "parent job; only an LRScheduler can take new settings in a fork",
            )


def continue_parent_schedules(
    state: RankState, stored: dict[str, Any], has_same_optimizers: bool
) -> None:
    """For a parent whose steps have added groups or schedulers, which a replay would lack."""
    # `stored` lacks the state of a scheduler inside another.
    is_nested = any(map(has_own_state, Encoder(stored).objects.values()))
    if is_nested or not has_same_optimizers:
        change = "added parameter groups" if GROUPS in stored else "created a scheduler"
        raise StateMismatch(
            "a fork can't change the settings of its optimizer or schedule, because the parent job "
            f"has {change} during training",
            hint="fork from a checkpoint before that, or keep the parent's settings",
        )
    state.groups.restore(json.loads(stored.get(GROUPS, "{}")), state.stable_members().parameters)
    state.load_optimizers(stored)
    for path, scheduler in state.schedulers.items():
        scheduler.load_state_dict(stored[path])


def advances_of(scheduler_state: dict[str, Any]) -> int:
    """How often a scheduler was stepped. A `ChainedScheduler` has no count, so ask its first."""
    if "last_epoch" not in scheduler_state and scheduler_state.get("_schedulers"):
        return advances_of(scheduler_state["_schedulers"][0])
    return int(scheduler_state.get("last_epoch", 0))

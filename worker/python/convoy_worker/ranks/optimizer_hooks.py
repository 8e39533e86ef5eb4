"""Watches every optimizer's `step()` in a script with ranks."""

from typing import Any

from torch.optim.optimizer import (
    register_optimizer_step_post_hook,
    register_optimizer_step_pre_hook,
)

from convoy_worker.diagnostics import profiler
from convoy_worker.distributed import pending_gradients
from convoy_worker.distributed.rank import Rank
from convoy_worker.process.job_code import calling_line
from convoy_worker.ranks.trainer_loop import TrainerLoopRunner


def install(runner: TrainerLoopRunner) -> None:
    def before_update(optimizer: Any, *_: Any) -> None:
        rank = Rank.current
        rank.note_learning_rate(optimizer)
        # Moments before an optimizer's first update in a step come from an earlier step.
        is_first_update = rank.is_in_step and optimizer not in rank.updated
        if is_first_update and runner.ranks.built[rank.index].state.lacks_moments_of(optimizer):
            line = calling_line(runner.script.path)
            runner.script.refuse_unless_accepted(
                "unsaved_optimizer",
                f"the {type(optimizer).__name__} in {line} is used across steps, but is not saved "
                "in checkpoints",
                "add it to the dict that setup() returns",
            )
        rank.clearing_check.before_update(optimizer)

    def check_clearing(optimizer: Any, *_: Any) -> None:
        rank = Rank.current
        if rank.clearing_check.has_failed:
            line = calling_line(runner.script.path)
            runner.script.refuse_unless_accepted(
                "uncleared_gradients",
                f"the {type(optimizer).__name__} in {line} would apply the gradients of its "
                "previous update again, but Convoy clears them after each step",
                "call the optimizer's zero_grad() between its updates",
            )
        # The check can't follow a hook that updates and clears during the backward pass.
        if rank.is_in_step and rank.backward_depth == 0:
            rank.clearing_check.after_update(optimizer)

    register_optimizer_step_pre_hook(before_update)
    register_optimizer_step_pre_hook(profiler.label_closure)
    register_optimizer_step_post_hook(after_update)
    register_optimizer_step_post_hook(check_clearing)


def after_update(optimizer: Any, *_: Any) -> None:
    pending_gradients.mark_as_used(optimizer)
    if Rank.current.is_in_step and optimizer not in Rank.current.updated:
        Rank.current.updated.append(optimizer)

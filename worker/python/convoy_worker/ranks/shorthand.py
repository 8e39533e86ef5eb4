"""Runs a script in the "loss" form with `python.ranks`.

Ranks always run a `setup()` and a `step()`. This module builds those two functions from the
script's `model()`, `optimizer()` and `loss()`, as a standard DDP training loop would combine them.
"""

import weakref
from typing import Any

import torch

from convoy_worker.distributed.gradient_average import GradientAverage, finish_averages
from convoy_worker.distributed.module_broadcasts import broadcast_buffers
from convoy_worker.distributed.rank import Rank
from convoy_worker.ranks.local_ranks import LocalRank
from convoy_worker.ranks.state import RankState
from convoy_worker.ranks.step import RankProgress, StepResult
from convoy_worker.state.optimization import Optimization
from convoy_worker.state.schedule_free import check_needs_no_mode
from convoy_worker.training.logged_values import ShardValues
from convoy_worker.training.loss_form import average_loss, build_model, split_result, uncompiled
from convoy_worker.training.runner import Runner


class Shorthand:
    def __init__(self, runner: Runner) -> None:
        self.runner = runner
        self.monitors: list[str] = []
        # The keys are weak, so that a released rank's optimizer is freed with it.
        self.optimizations: weakref.WeakKeyDictionary[Rank, Optimization] = (
            weakref.WeakKeyDictionary()
        )

    def setup(self) -> dict[str, Any]:
        runner = self.runner
        model = build_model(runner.script).to(runner.device)
        optimization = Optimization(
            runner.script, uncompiled(model), runner.steps, runner.python.get("clip_norm")
        )
        check_needs_no_mode(optimization.optimizer)
        self.monitors = optimization.monitors()
        self.optimizations[Rank.current] = optimization
        # This averages the gradients over all ranks, in place of DDP. The constructor adds it to
        # the rank's `averages`. Don't overlap reductions with the backward pass, since any
        # parameter may be unused on any rank.
        GradientAverage(uncompiled(model), overlaps=False)
        return {
            "model": model,
            "optimizer": optimization.optimizer,
            "schedulers": [schedule.scheduler for schedule in optimization.schedules],
            "scaler": torch.amp.GradScaler(
                runner.device.type, enabled=runner.training["precision"] == "f16"
            ),
            # How many steps and epochs the schedulers have been advanced through. The steps
            # include the `extra_steps` of a fork with other batches, so a parent's count fits.
            "steps": runner.script.batch_changes.extra_steps,
            "epochs": 0,
        }

    def load_with_own_schedule(self, state: RankState, optimizer_state: dict[str, Any]) -> None:
        """For a fork (a new job that starts from another job's checkpoint): takes the moments from
        the parent's `optimizer_state`, and replays this job's schedule up to the parent's step.
        """
        optimization = self.optimizations[state.rank]
        optimization.load_with_own_schedule(
            {"optimizer": optimizer_state},
            state.root["steps"] - self.runner.script.batch_changes.extra_steps,
            state.root["epochs"],
            self.runner.steps_per_epoch,
        )

    def step(
        self, local: LocalRank, batch: Any, progress: RankProgress, samples: int
    ) -> StepResult:
        runner = self.runner
        state = local.state.root
        optimization = self.optimizations[local.rank]
        # The `GradientAverage` that `setup` created, which takes the place of DDP.
        average = local.rank.averages[-1]
        scaler = state["scaler"]
        # Let the schedulers catch up. They may be behind because epochs end outside a step, and
        # because a non-finite step is undone.
        self.advance_schedulers(optimization, state, progress.step, progress)
        broadcast_buffers(uncompiled(state["model"]), ignored=())
        with runner.autocast():
            returned, values = split_result(
                runner.script.call("loss", state["model"], batch, progress)
            )
            loss, results = average_loss(returned, samples)
        logged = ShardValues(values, runner.warning_log.warn)
        # Make the next backward pass average the gradients, as DDP's forward pass would.
        average.arm()
        # Begin the pass now, so that the rank joins the reduction even if its loss reaches no
        # parameter.
        average.begin_pass()
        scaled = scaler.scale(loss)
        if loss.requires_grad:
            scaled.backward()
        else:
            # There is no backward pass, whose end would otherwise complete the reduction.
            finish_averages(local.rank)
        # Reseed, because an optimizer or `after_step` that draws random numbers must get the same
        # ones on all ranks.
        local.seeder.seed("update", progress.step)
        scaler.unscale_(optimization.optimizer)
        optimization.prepare_gradients()
        scaler.step(optimization.optimizer)
        scaler.update()
        self.advance_schedulers(optimization, state, progress.step + 1, progress)
        with torch.no_grad():
            runner.script.call("after_step", state["model"], progress)
        # Clear the gradients. If the scaler skipped the update, they would otherwise be saved as
        # accumulated gradients.
        for parameter in optimization.parameters():
            parameter.grad = None
        return StepResult(loss.detach(), results, logged)

    def advance_schedulers(
        self, optimization: Optimization, state: dict[str, Any], steps: int, progress: RankProgress
    ) -> None:
        """Advances through `steps` steps and all finished epochs, and counts them in `state`."""
        extra_steps = self.runner.script.batch_changes.extra_steps
        while state["steps"] - extra_steps < steps:
            state["steps"] += 1
            optimization.advance("step", state["steps"] - extra_steps, {})
        while state["epochs"] < progress.epoch:
            state["epochs"] += 1
            optimization.advance("epoch", state["epochs"], progress.metrics)

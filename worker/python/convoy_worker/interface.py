"""Builds the objects through which Rust trains a script. `../src/interface/calls.rs` lists all that
Rust calls. This module imports torch, so it is loaded after `require_torch`.
"""

import json
from typing import TYPE_CHECKING

from convoy_worker import finishing
from convoy_worker.data.datasets import BatchSource
from convoy_worker.diagnostics import check_output
from convoy_worker.diagnostics.checks import Checks
from convoy_worker.diagnostics.profiler import Profiler
from convoy_worker.diagnostics.trial import Trial
from convoy_worker.frameworks.selection import adapt, needs_default_trainer
from convoy_worker.loss.checks import LossChecks
from convoy_worker.loss.runner import LossRunner
from convoy_worker.ranks.checks import RankChecks
from convoy_worker.ranks.runner import RankRunner
from convoy_worker.state.handover import Handover

if TYPE_CHECKING:
    from convoy_worker.comparison.run import Comparison


def import_script(
    spec_json: str,
    has_ranks: bool,
    on_gpu: bool,
    classes: int | None,
    data_shards: int,
    raw_samples: tuple[list[int], int] | None = None,
    plans_all_draws: bool = False,
) -> LossRunner | RankRunner:
    """Imports the script that the job spec names, and returns this worker's *runner* of it.

    With `has_ranks`, each of the `data_shards` (the fixed parts of a batch) acts as one
    `torch.distributed` rank. `classes` is the number of classes, and is given only if the data
    comes from Convoy's own readers. With `python.decode`, `raw_samples` are the sizes of the
    training sources and of the test split. `plans_all_draws` means that the job trains on a short
    last batch.
    """
    spec = json.loads(spec_json)
    spec["training"]["plans_all_draws"] = plans_all_draws
    if raw_samples:
        spec["data"]["samples"] = raw_samples
    runner_type = RankRunner if has_ranks else LossRunner
    runner = runner_type(spec, on_gpu, classes, data_shards)
    if isinstance(runner, LossRunner) and needs_default_trainer(runner.script):
        runner = with_ranks(runner)
    runner.open_data(adapt)
    check_output.end_import()
    return runner


def with_ranks(imported: LossRunner) -> RankRunner:
    """Replaces a runner that has only imported its script, which must not be imported again."""
    imported.leave_world()
    runner = RankRunner.__new__(RankRunner)
    vars(runner).update(vars(imported))
    runner.join_world(imported.script.path)
    return runner


def finish_script(spec_json: str, result_json: str, on_gpu: bool) -> int:
    """Runs the rest of a script with a Trainer, after its job. Returns the script's exit code."""
    return finishing.run(json.loads(spec_json), json.loads(result_json), on_gpu)


def create_checks(runner: LossRunner | RankRunner) -> Checks:
    """Call this after `Runner.build`."""
    return RankChecks(runner) if isinstance(runner, RankRunner) else LossChecks(runner)


def create_comparison(
    spec_json: str, on_gpu: bool, data_shards: int, plans_all_draws: bool, folder: str
) -> "Comparison":
    """Imports a ported script, to compare it with the original that was recorded in `folder`."""
    # Workers never need this package, so their start doesn't pay for it.
    from convoy_worker.comparison.run import Comparison

    spec = json.loads(spec_json)
    spec["training"]["plans_all_draws"] = plans_all_draws
    return Comparison(spec, on_gpu, data_shards, folder)


def create_handover(runner: LossRunner | RankRunner) -> Handover:
    """Creates the buffers through which one worker sends its training state to another."""
    return Handover(runner.device)


def create_trial(checks: Checks) -> Trial:
    """Creates the single-process test of a script that `convoy new` and `convoy validate` run."""
    return Trial(checks)


def start_profiler(
    on_gpu: bool, has_ranks: bool, with_shapes: bool, max_seconds: int | None
) -> Profiler:
    return Profiler(on_gpu, has_ranks, with_shapes, max_seconds)


def wait_for_batch(source: BatchSource) -> None:
    """Blocks until the batch is loaded, and discards it. Rust calls this to warm up the loader
    processes, since datasets often open their files on first use.
    """
    source()  # A source is a function that waits for its batch and returns it.

"""Runs all comparisons of a port with its recorded original, the likeliest causes first."""

import math
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from torch.optim.lr_scheduler import ReduceLROnPlateau

from convoy_worker.comparison import entries, recording, samples, schedule
from convoy_worker.comparison.files import discard_writes
from convoy_worker.comparison.findings import (
    Finding,
    Verdict,
    contrast,
    describe,
    different,
    first_difference,
    same,
    unknown,
)
from convoy_worker.comparison.instruments import instances
from convoy_worker.comparison.port import Port
from convoy_worker.comparison.schedule import RateHistory
from convoy_worker.frameworks.selection import adapt
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.ranks.runner import RankRunner
from convoy_worker.script.contract import form_of
from convoy_worker.script.original_loop import has_batch_norm


class Comparison:
    """Rust calls `runner`, has that build the model for the job's plan, and then calls `run`."""

    def __init__(self, spec: dict[str, Any], on_gpu: bool, data_shards: int, folder: str) -> None:
        # The script's own output must not mix with the result.
        self.output = os.fdopen(os.dup(sys.stdout.fileno()), "w")
        os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
        self.folder = Path(folder)
        self.data_shards = data_shards
        self.port = Port(self.folder, form_of(spec["python"]))
        self.original = self.port.original
        discard_writes(self.folder / "port-files")
        self.port.install()
        spec["python"]["ranks"] = True
        self.rank_runner = RankRunner(spec, on_gpu, None, self.port.rank_count)
        self.rank_runner.open_data(adapt)
        # The sampler has counted its draws, and the ranks get only full batches.
        self.rank_runner.training["plans_all_draws"] = False
        if self.rank_runner.script.runs_trainer_loop or not self.rank_runner.datasets.samples:
            raise ScriptError(
                "only a ported script whose dataset() has indexes can be compared",
                hint="a script with a Trainer runs unchanged, and needs no comparison",
                code=Code.UNSUPPORTED_FEATURE,
            )

    def runner(self) -> RankRunner:
        return self.rank_runner

    def run(self) -> bool:
        """Prints the findings, and returns whether none is a difference."""
        self.port.attach(self.rank_runner)
        findings = [*self.compare_data(), *self.compare_training()]
        findings.append(unknown("validation", "not compared"))
        print(describe(findings), file=self.output, flush=True)
        return not first_difference(findings)

    def compare_data(self) -> Iterator[Finding]:
        port, runner = self.port, self.rank_runner
        first_batch = self.original.rounds[0].batches[0]
        models = port.local_ranks[0].state.modules.values()
        yield schedule.compare_batch(
            shard=len(first_batch.indexes),
            parts=port.rank_count,
            global_batch=runner.training["global_batch"],
            data_shards=self.data_shards,
            has_batch_norm=any(map(has_batch_norm, models)),
        )
        has_same_form = port.original_samples(first_batch) is not None
        data = samples.examine(runner.datasets.training)
        yield samples.compare_data(self.original.data, data, has_same_form)
        loaders = [each.loader for each in port.recordings]
        yield samples.compare_order(loaders, runner.sampler is not None)
        if self.original.loader.batches and "steps" not in runner.training:
            steps = math.ceil(self.original.loader.batches / port.batches_per_step)
            yield schedule.compare_epoch_length(steps, runner.steps_per_epoch)

    def compare_training(self) -> Iterator[Finding]:
        port, original = self.port, self.original
        model = entries.compare_models(original.entries, port.own_entries, port.pairs[0])
        yield model
        if model.verdict is Verdict.DIFFERENT:
            yield unknown("steps", "not compared, because the models differ")
            return
        yield entries.compare_starts(original.entries, port.pairs[0])
        difference = port.compare_rounds()
        yield compare_option("autocast", original.precisions, port.precisions, "training.precision")
        yield compare_option("clipping", original.clips, port.clips, "python.clip_norm")
        text = f"losses, optimizers' settings, gradients, weights and buffers in {port.step} steps"
        yield difference or same("steps", text)
        if name := entries.copied_only(original.entries, original.rounds):
            yield unknown(
                "average", f"the EMA's decay, since these steps only copy weights to {name}"
            )
        if port.batches_per_step > 1 and port.statistics:
            yield unknown("statistics", "BatchNorm's running statistics, with accumulation")
        yield from self.compare_schedules()

    def compare_schedules(self) -> Iterator[Finding]:
        training = self.rank_runner.training
        original = RateHistory(recording.load_rates(self.folder), self.original_interruption())
        port = self.port.follow_schedule(len(original.unsampled()))
        # In this form, the dry run uses no results.
        is_loss_form = bool(self.rank_runner.shorthand)
        if is_loss_form and port.interruption and len(port.rates) < len(original.rates):
            text = f"after {len(port.rates):,} updates, only the port {port.interruption}"
            yield different("schedule", text, "check the scheduler's length, and after_step()")
        by_epochs = "steps" not in training
        if by_epochs:
            yield schedule.compare_epochs(original, training["epochs"], "patience" in training)
        else:
            yield schedule.compare_updates(original, port)
        follows_metric = bool(instances(ReduceLROnPlateau))
        if follows_metric != self.original.follows_metric:
            owner = "port" if follows_metric else "original"
            hint = "use the original's schedulers"
            yield different("schedule", f"only the {owner} has a ReduceLROnPlateau", hint)
        elif follows_metric:
            yield unknown("schedule", "it depends on the results of the validation")
        else:
            yield from schedule.compare_rates(original, port, by_epochs)

    def original_interruption(self) -> str | None:
        if (self.folder / recording.STOPPED_FILE).exists():
            return "reached the limit of the dry run"
        failure = self.folder / recording.FAILURE_FILE
        return f"failed in the dry run ({failure.read_text()})" if failure.exists() else None


def compare_option(topic: str, original: set[str], port: set[str], key: str) -> Finding:
    texts = [" and ".join(sorted(values)) or "none" for values in (original, port)]
    if original == port:
        return same(topic, texts[0])
    return different(topic, contrast(f"{topic} is", *texts), f"set {key}, or do the same in step()")

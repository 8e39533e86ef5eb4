"""The part of a `RankRunner` that serves a script whose step runs the loop of its own Trainer.
Such a step may validate, log images and stop the job; see `script.hooks`.
"""

import contextlib
import functools
import time
from collections.abc import Iterator, Mapping
from typing import Any

import convoy_native

from convoy_worker.diagnostics import profiler
from convoy_worker.distributed.lockstep import Task
from convoy_worker.distributed.rank import Rank
from convoy_worker.process.errors import explaining_memory, note_lack_of_memory
from convoy_worker.ranks.evaluation import run_alone
from convoy_worker.ranks.local_ranks import LocalRanks
from convoy_worker.script import hook_files
from convoy_worker.script.hooks import COUNTED_SAMPLES
from convoy_worker.script.refusals import refuse_nothing
from convoy_worker.script.terms import VALIDATION_MEMORY_CURE
from convoy_worker.training.evaluation import as_number, standard_name
from convoy_worker.training.kept_metrics import require_ranking_metric
from convoy_worker.training.reports import save_images
from convoy_worker.training.runner import Runner


class TrainerLoopRunner(Runner):
    ranks: LocalRanks
    # Its `check` counts as progress. None until the worker has joined a group.
    link: "convoy_native.Link | None" = None
    # False while a check runs a step, which is never committed.
    is_training = False

    def connect_hooks(self) -> None:
        self.script.note_validation_batch = self.note_validation_batch
        self.script.log_image = self.log_image
        self.validation_batches = 0
        # When the first of this worker's ranks began to validate in the latest step.
        self.validation_start: float | None = None
        # The images of the latest step, which are saved once it is committed.
        self.images: dict[str, Any] = {}
        self.image_steps = 0

    def report_progress_to(self, link: "convoy_native.Link") -> None:
        self.link = link

    @contextlib.contextmanager
    def training_step(self, step: int) -> Iterator[None]:
        self.validation_start = None
        self.images = {}
        self.image_steps = step + 1
        self.is_training = True
        try:
            yield
        except Exception as error:
            if self.validation_start is not None:
                note_lack_of_memory(error, VALIDATION_MEMORY_CURE)
            raise
        finally:
            self.is_training = False

    def note_validation_batch(self) -> None:
        if self.is_training and self.validation_start is None:
            self.validation_start = time.perf_counter()
            convoy_native.set_validating()
            # A validation may call more operators than fit into memory.
            profiler.stop_early("the script began to validate")
        # The check of a script takes a change of this text for progress.
        self.validation_batches += 1
        convoy_native.set_activity(f"validating (batch {self.validation_batches} of this process)")
        try:
            if self.link:
                self.link.check()
        except convoy_native.GroupBroken:
            # A check may be part of a checkpoint, which must go on without the group.
            if self.is_training:
                raise

    def validation_seconds(self) -> float | None:
        """The time since the latest step began to validate, or None if it did not."""
        if self.validation_start is None:
            return None
        return time.perf_counter() - self.validation_start

    def log_image(self, name: str, image: Any) -> None:
        rank = Rank.current
        if self.is_training and rank.index == 0 and not rank.is_shadow:
            self.images[name] = image

    def save_step_files(self) -> None:
        """Call this once the step is committed."""
        if self.images:
            save_images(self.images, self.image_steps, self.warning_log.warn)
            self.images = {}
        if self.hook_copies:
            self.hook_copies.update_if_due()

    def sample_metrics(self) -> list[tuple[str, float]]:
        local = self.ranks.get_as_rank_zero(0)
        local.seeder.seed("evaluate", 0)
        validate = functools.partial(self.script.sample_metrics, local.state.root)
        # The refusal of collectives does not apply, since only the names are used.
        with hook_files.discarding(), explaining_memory(VALIDATION_MEMORY_CURE):
            metrics = run_alone(Task(local.rank, local.seeder, validate), refuse_nothing)
        # A restore would not undo what the validation has changed outside the saved state.
        del local, validate
        self.ranks.build(0)
        self.ranks.get(0)
        return list(as_metrics(metrics).items())

    def step_metrics(self, shard: int) -> list[tuple[str, float]] | None:
        reported = self.saved_metrics(shard)
        if reported is None:
            return None
        metrics = as_metrics(reported)
        require_ranking_metric(self.script, metrics)
        return list(metrics.items())

    def validated_samples(self, shard: int) -> int:
        """The number of samples that `step_metrics` has measured."""
        # Coordinators accept a counted number only from a job with `python.main`.
        if not (self.script.has_uncounted_validation and self.script.is_main):
            return self.script.step_validation_samples
        counted = (self.saved_metrics(shard) or {}).get(COUNTED_SAMPLES, 0)
        return max(int(counted), self.script.step_validation_samples)

    def saved_metrics(self, shard: int) -> dict[str, float] | None:
        """Reads the metrics from the saved state, which is the same on every worker."""
        assert self.script.step_metrics
        local = self.ranks.get_as_rank_zero(shard)
        with local.rank.activated():
            return self.script.step_metrics(local.state.root)


def as_metrics(reported: Mapping[str, Any]) -> dict[str, float]:
    return {
        standard_name(str(name)): as_number(name, value)
        for name, value in reported.items()
        if name != COUNTED_SAMPLES
    }

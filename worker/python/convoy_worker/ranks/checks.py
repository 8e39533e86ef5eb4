"""Implements the reproducibility checks of `diagnostics.checks` for a script with ranks.

Here a *probe* is a digest of one whole step of rank 0, run without other workers on the batch of
any data shard. The worker that owns rank 0 uses the model that it trains with, while other workers
build a new one from the saved state. Probes therefore also differ if the script keeps anything
outside its state. *Drift* means the unsaved attributes that have changed since startup.

The checks run steps on the ranks that also train, but need no undo: they never commit a step, so
the next `self.ranks.get` restores the rank from the saved state, `self.ranks.snapshot`. That state
consists of the weights, the *shared* part (optimizers and schedulers), and each rank's *private*
part (the rest).
"""

import contextlib
from collections import Counter
from typing import Any

from convoy_worker.data.datasets import BatchSource
from convoy_worker.diagnostics.checks import GPU_CURE, Checks, ValidationBatch, hash_of
from convoy_worker.diagnostics.comparisons import Probe, stable_differences
from convoy_worker.diagnostics.inspection import Inspection, ShardInStep
from convoy_worker.distributed.peers import MissingRank, Peers, RecordingPeers, ReplayingPeers
from convoy_worker.distributed.pending_gradients import drop_all_but_pending
from convoy_worker.objects.attributes import Attributes, Snapshot, container_of, differences
from convoy_worker.process.errors import Code, ConvoyError, ScriptError, list_names, noting
from convoy_worker.process.known_errors import Note
from convoy_worker.ranks.agreement import require_agreement
from convoy_worker.ranks.cures import (
    GLOBAL_CURE,
    SHARED_VALUE_CURE,
    STATE_CURE,
)
from convoy_worker.ranks.inspection import RankInspection
from convoy_worker.ranks.local_ranks import LocalRank
from convoy_worker.ranks.memory import Activations, plan_memory
from convoy_worker.ranks.observers import AttentionSearch, GlobalWatch, observed
from convoy_worker.ranks.runner import RankRunner
from convoy_worker.ranks.snapshot import RANK_PREFIX
from convoy_worker.ranks.step import Work
from convoy_worker.ranks.tracking.arrays import SCALARS
from convoy_worker.ranks.tracking.tracker import TRACKED
from convoy_worker.state.encoding import JSON_NAME, ROOT
from convoy_worker.state.format import MODEL_PREFIX

# The two ranks that are used to test running several ranks on one worker.
PAIR = (0, 1)
# The private tensors with the single numbers of callbacks, and with the logs that an adapter keeps.
TRAINER_NUMBERS = (f"{ROOT}.{TRACKED}.tensors.{SCALARS}", f"{ROOT}.objects.")
# Each check of drift rebuilds rank 0. One is too few, since its step may set the attribute anew.
DRIFT_CHECKS_PER_EPOCH = 2


class RankChecks(Checks):
    """Besides the checks of the base class, `src/checks.rs` calls:

    - `plan_memory` and then `check_ranks` at startup, and `check_ranks` again if workers diverge;
    - `compare_own_ranks` before the workers compare their states.
    """

    result = "the results of a step"

    def __init__(self, runner: RankRunner) -> None:
        super().__init__(runner)
        self.rank_runner = runner
        self.ranks = runner.ranks
        self.shard_samples: int = runner.training["global_batch"] // runner.data_shards
        # Whether the user wrote `setup()`, so that a hint may tell them to add to its dict. Convoy
        # supplies it for the shorthand and for a Trainer.
        self.is_trainer = self.ranks.get(0).state.tracker is not None
        self.has_own_setup = not (runner.shorthand or self.is_trainer)
        self.function = "step()" if self.has_own_setup else self.terms.loss
        self.model_cures = [self.terms.unsaved_rank_value_cure]
        if self.has_own_setup:
            self.model_cures = [STATE_CURE, GLOBAL_CURE]
        # The drifted attributes that proved harmless: a rebuilt rank gave the same results without
        # them.
        self.harmless_drift: set[str] = set()
        # The epoch in which each drifted attribute first passed that check.
        self.first_checked_epochs: dict[str, int] = {}
        # How often each has passed it, by its name and the epoch.
        self.passed_checks: Counter[tuple[str, int]] = Counter()
        if self.is_trainer:
            # The first `setup()` may have added some.
            self.attributes.skipped_ids.update(map(id, runner.script.ignored_objects))
            self.shared_at_start = self.attributes.snapshot()
        # The attributes before any check has run a step. Here `Snapshot` is a description of each
        # value by its path, not the stored state of `ranks.snapshot`.
        self.as_built = self.attribute_snapshot()

    def attribute_snapshot(self) -> Snapshot:
        """Also includes the modules and unsaved entries of rank 0, if this worker has built it."""
        local = self.ranks.built.get(0)
        if self.is_trainer:
            return self.trainer_snapshot(local)
        if not local:
            return self.attributes.snapshot()
        modules = {
            prefix.removesuffix(".") or "model": module
            for prefix, module in local.state.modules.items()
        }
        unsaved = {f"state.{name}": value for name, value in local.unsaved.current().items()}
        attributes = Attributes(
            modules | unsaved | self.attributes.roots, self.attributes.modules.values()
        )
        attributes.skipped_ids = local.state.saved_ids()
        return attributes.snapshot()

    def trainer_snapshot(self, local: LocalRank | None) -> Snapshot:
        """Lists only changes, because the globals lead to the script's own Trainer, which is full
        of addresses. The tracker saves or refuses all other changes in a rank's own objects.
        """
        shared = self.attributes.snapshot()
        changed = differences(self.shared_at_start, shared)
        logs = local.state.tracker.unsaved_logs if local and local.state.tracker else ()
        return {path: shared.get(path, "") for path in changed} | dict.fromkeys(logs, "changed")

    def drift(self) -> Snapshot:
        # Ignore missing attributes (""), since a worker without rank 0 lacks those of that rank.
        return {path: value for path, value in super().drift().items() if value}

    def state_digests(self) -> Snapshot:
        tensors = self.runner.state_tensors("")
        if self.is_trainer:
            # Leave out the packed private parts, whose plain values may include timestamps.
            tensors = {
                name: tensor for name, tensor in tensors.items() if not name.startswith(RANK_PREFIX)
            }
        weights = {
            name: self.runner.digest([tensor])
            for name, tensor in tensors.items()
            if name.startswith(MODEL_PREFIX)
        }
        # Rank 0's private tensors get digests of their own, so that an error can name them.
        private = self.ranks.snapshot.private_tensors(0) or {}
        private_digests = {
            name: self.runner.digest([tensor])
            for name, tensor in private.items()
            if name not in weights and not self.may_hold_times(name)
        }
        rest = (tensor for name, tensor in tensors.items() if name not in weights)
        return {**weights, **private_digests, "the rest of the state": self.runner.digest(rest)}

    def may_hold_times(self, name: str) -> bool:
        """`name` is that of a tensor in a rank's private part."""
        return name == JSON_NAME or (self.is_trainer and name.startswith(TRAINER_NUMBERS))

    def inspection(self, source: BatchSource, location: tuple[int, int, int, int]) -> Inspection:
        return RankInspection(self.rank_runner, source, ShardInStep(*location))

    def review_first_batches(self) -> None:
        """Does nothing, since `check_ranks` covers the first batches."""

    def probe_batch(self, batch: Any, step: int, shard: int) -> str:
        local = self.ranks.get(0)
        attention = AttentionSearch(self.runner.kernels.is_strict)
        with observed(local, attention):
            work = Work(local, batch, shard, self.shard_samples)
            (trace,) = self.trace([work], step, Peers([0], self.runner.device))
        self.may_have_fused_attention = attention.is_found
        return hash_of(trace)

    def trace(self, works: list[Work], step: int, peers: Peers) -> list[list[str]]:
        """Computes a step. Returns, for each rank, digests of its contributions to collectives and
        of its final state. If the step needs a rank that is not in `peers`, the digests end there.
        """
        traces: list[list[str]] = [[] for _ in works]
        for work, trace in zip(works, traces, strict=True):
            work.local.rank.trace = trace
        with contextlib.suppress(MissingRank):
            self.rank_runner.compute(works, step, peers)
            for work, trace in zip(works, traces, strict=True):
                captured = work.local.state.capture()
                if self.is_trainer:
                    for name in list(filter(self.may_hold_times, captured.private)):
                        del captured.private[name]
                trace.extend(self.runner.digest(part.values()) for part in captured)
        return traces

    def work(self, index: int, source: BatchSource) -> Work:
        return Work(self.ranks.get(index), self.runner.fetch(source), index, self.shard_samples)

    def plan_memory(self, source: BatchSource) -> int | None:
        """Returns the most ranks that fit into this worker's memory, or None if all fit."""
        work = self.work(0, source)
        activations = Activations(parameter for _, parameter in work.local.state.named_parameters())
        # Some functions, such as those of `torch.func`, refuse hooks on saved tensors.
        with (
            contextlib.suppress(RuntimeError, MissingRank),
            observed(work.local, activations),
            activations.watching(),
        ):
            self.rank_runner.compute([work], 0, Peers([0], self.runner.device))
        # An interrupted step leaves the gradients that it has applied, which must not count.
        state = work.local.state
        drop_all_but_pending(state.named_parameters(), state.optimized_parameters())
        plan = plan_memory(work.local, activations, self.ranks.unchanged_frozen_weights(work.local))
        max_ranks = plan.max_ranks()
        script = self.runner.script
        if plan.rank_bytes >= 1e6:
            script.notes.append(
                f"a worker needs about {plan.fixed_bytes / 1e6:,.0f} MB of memory, plus "
                f"{plan.rank_bytes / 1e6:,.0f} MB per data shard"
            )
        if max_ranks:
            self.ranks.capacity = max_ranks
            workers = (self.runner.data_shards + max_ranks - 1) // max_ranks
            script.warn(
                Code.MACHINE_RESOURCES,
                f"a worker has memory for about {max_ranks} of the {self.runner.data_shards} "
                f"ranks, at {plan.rank_bytes / 1e6:,.0f} MB each",
                f"run the job with {workers} or more workers. If failures leave fewer than that, "
                "the job waits for a replacement or a spare",
            )
        return max_ranks

    def check_ranks(self, step: int, sources: list[BatchSource]) -> None:
        """Checks that results don't depend on whether ranks share a worker: computes ranks 0 and 1
        together, then each alone with the recorded collectives, and compares them.
        """
        if self.ranks.capacity < len(PAIR):
            return
        setup_globals = self.find_globals_written_by_setup()
        recording = RecordingPeers(PAIR, self.runner.device)
        works = [self.work(index, source) for index, source in zip(PAIR, sources, strict=True)]
        cause = (
            "this step passed with one rank but fails with two ranks in one process, where they "
            "share all globals"
        )
        with noting(Note(cause, [GLOBAL_CURE] if self.has_own_setup else [])):
            together = self.trace(works, step, recording)
        # Ranks whose step was interrupted have been released, and are not compared.
        self.require_equal_weights(
            [work.local for work in works if work.local.rank.index in self.ranks.built]
        )
        # These references would keep the old ranks in memory when `build` replaces them below.
        del works
        # Rank 0 comes last, so that any global that `setup()` writes is rank 0's again.
        for index in reversed(PAIR):
            # If `setup()` writes globals, run it again, as on a worker that has only this rank.
            if setup_globals:
                self.ranks.build(index)
            alone = self.trace_alone(self.work(index, sources[index]), step, recording)
            if alone != together[index]:
                self.report_shared_globals(setup_globals + self.find_shared_globals(step, sources))
                return

    def find_globals_written_by_setup(self) -> list[str]:
        """Builds rank 1, and returns the globals that this has reassigned or changed."""
        before = self.global_objects()
        self.ranks.build(1)
        return differences(before, self.global_objects())

    def trace_alone(self, work: Work, step: int, recording: RecordingPeers) -> list[str] | None:
        """Traces one rank with the recorded results of collectives; None after a `ConvoyError`."""
        with contextlib.suppress(ConvoyError):
            return self.trace([work], step, ReplayingPeers(recording))[0]
        return None

    def global_objects(self) -> Snapshot:
        """Describes each global's identity and contents, without keeping a reference to it."""
        attributes = Attributes({}, self.attributes.modules.values())
        identities = {path: id(value) for path, value in attributes.globals()}
        contents = attributes.snapshot()
        return {
            path: f"{identities.get(path)} {contents.get(path)}" for path in identities | contents
        }

    def find_shared_globals(self, step: int, sources: list[BatchSource]) -> list[str]:
        """Computes the pair's step again, to name the globals that change while a rank waits."""
        works = [self.work(index, source) for index, source in zip(PAIR, sources, strict=True)]
        watch = GlobalWatch(Attributes({}, self.attributes.modules.values()))
        with observed(works[0].local, watch), observed(works[1].local, watch):
            self.trace(works, step, Peers(PAIR, self.runner.device))
        return watch.changed

    def report_shared_globals(self, names: list[str]) -> None:
        runner = self.runner
        problem = (
            "the results of a step differ depending on whether a worker has one data shard or "
            "several"
        )
        shared = list_names(map(container_of, names))
        cause = f"the ranks on one worker share {shared}" if names else None
        cures = [SHARED_VALUE_CURE]
        if names and self.has_own_setup:
            cures.append(GLOBAL_CURE)
        if runner.device.type != "cpu" and not names:
            cures.append(GPU_CURE)
        error = ScriptError(problem, cause=cause, hint=cures, code=Code.NONDETERMINISTIC)
        if runner.is_bitwise:
            raise error
        if names:
            self.refuse(error)

    def require_equal_weights(self, ranks: list[LocalRank]) -> None:
        require_agreement([local.state for local in ranks], self.runner.digest)

    def compare_own_ranks(self) -> None:
        """Checks that this worker's ranks agree, since the snapshot stores only the first rank's
        weights.
        """
        # Skip the ranks that are out of date, or that a check or an evaluation has changed.
        current = [
            local
            for local in self.ranks.built.values()
            if local.version == self.ranks.snapshot.version
        ]
        if len(current) > 1:
            self.require_equal_weights(current)

    def blame_state(self, step: int, probes: list[Probe], drifts: list[Snapshot]) -> None:
        """Ignores drift, because only the owner of rank 0 has that rank's attributes to compare."""
        super().blame_state(step, probes, [{} for _ in drifts])

    def drift_since_setup(self) -> list[str]:
        """Unlike `drift`, this includes changes made during the startup checks."""
        return differences(self.as_built, self.attribute_snapshot())

    def has_new_drift(self) -> bool:
        """Whether rank 0 has drift that `check_drift` has not yet found to be harmless."""
        if 0 not in self.ranks.built:
            return False
        drifted = map(container_of, self.drift_since_setup())
        return not self.harmless_drift.issuperset(drifted)

    def check_drift(
        self, source: BatchSource, step: int, validation: ValidationBatch | None
    ) -> None:
        """Compares rank 0 with a rebuilt copy, as a resumed job or another worker would have it."""
        when = f"between a running rank and a copy restored from its state after step {step + 1}"
        drift = self.drift_since_setup()
        epoch = step // self.runner.steps_per_epoch
        names = set(map(container_of, drift)) - self.harmless_drift
        if all(self.passed_checks[name, epoch] >= DRIFT_CHECKS_PER_EPOCH for name in names):
            return
        trained = self.probe(source, step, 0)
        # This replaces the trained rank 0, so it must follow the probe and `drift`.
        changed_metrics = self.find_changed_metrics(validation, step) if validation else []
        # Replace rank 0 with a new one, which the next probe restores from the snapshot.
        self.ranks.build(0)
        rebuilt = self.probe(source, step, 0)
        # Without repeatable kernels, these differ anyway. `new_warnings` still names the drift.
        if rebuilt != trained and self.is_repeatable:
            raise self.fault(when, [trained, rebuilt], drift)
        if changed_metrics:
            raise self.evaluation_fault(when, changed_metrics, drift)
        # After `if epoch == 9: head.use_l1 = True`, a rebuilt rank differs only in a later epoch.
        for name in names:
            self.passed_checks[name, epoch] += 1
            if self.first_checked_epochs.setdefault(name, epoch) != epoch:
                self.harmless_drift.add(name)

    def find_changed_metrics(self, validation: ValidationBatch, step: int) -> list[str]:
        """Finds metrics that differ on a rebuilt rank. After a worker is lost, such a rank may
        evaluate before any step has set its attributes.
        """
        trained = self.probe_evaluation(validation, step)
        self.ranks.build(0)
        cause = (
            "this evaluation passed after a step but fails on a new rank, which lacks attributes "
            "set during training"
        )
        with noting(Note(cause, [self.terms.unsaved_evaluation_cure])):
            rebuilt = self.probe_evaluation(validation, step)
        return stable_differences(trained, rebuilt, lambda: self.probe_evaluation(validation, step))

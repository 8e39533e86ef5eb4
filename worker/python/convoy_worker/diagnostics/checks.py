"""Checks that a user's script is reproducible, and names the attributes to blame if it is not.

Any worker may compute any *data shard* (a fixed part of a batch), so results must depend only on
the saved training state, the step and the shard. The checks compare *probes*: digests of one
shard's batch and of what the model computes from it. To explain a mismatch, they look at *drift*:
Python attributes outside the saved state that have changed since startup.

"bitwise" and "fast" are the values of `training.reproducibility`. Only "bitwise" requires equal
results from the model. A *cure* is the text of a hint.
"""

import hashlib
import json
from abc import ABC, abstractmethod
from collections.abc import Iterable
from typing import Any

import torch

from convoy_worker.data.batch_file import unwrapped
from convoy_worker.data.datasets import BatchSource, to_device
from convoy_worker.diagnostics.comparisons import Probe, all_equal, differing, explaining
from convoy_worker.diagnostics.inspection import Inspection
from convoy_worker.diagnostics.kernel_probe import kernel_digest
from convoy_worker.objects.attributes import (
    Attributes,
    Snapshot,
    container_of,
    differences,
    root_of,
)
from convoy_worker.process.errors import (
    DATASET_CURE,
    RANDOMNESS_CURE,
    Code,
    ConvoyError,
    ScriptError,
    list_names,
)
from convoy_worker.script import hook_files, packages
from convoy_worker.script.sources import MAX_VERSIONS, shorten
from convoy_worker.tensors.kernel_settings import needs_unfused_attention
from convoy_worker.training.reports import save_model_files
from convoy_worker.training.runner import Runner

# A batch and its number of samples.
ValidationBatch = tuple[BatchSource, int]

GPU_CURE = 'if an operator has no deterministic GPU kernel, set training.reproducibility = "fast"'
VARYING_VALUES = "these values vary but are not saved with the job's state"
# More advice would hide the likeliest fix.
MAX_CURES = 2


class Checks(ABC):
    """`src/checks.rs` and `src/spares.rs` decide when to check, and gather the workers' results.
    The `blame_*` methods interpret those, and take lists with one item per worker, apart from
    `blame_restore`. The subclasses `LossChecks` and `RankChecks` compute the probes.
    """

    # Set by subclasses, for messages: the name of the script's function that computes a data shard,
    # a description of what a probe digests, and the advice for a model that is not reproducible.
    function: str
    result: str
    model_cures: list[str]

    # Set by `check_start`:
    # The attributes after startup. `drift` compares later snapshots with this one.
    baseline: Snapshot
    # The paths of attributes that depend only on the latest batch, such as the latest loss. They
    # are expected to differ between workers, and are excluded from drift.
    recorded: set[str]
    # The digests that all workers must agree on, by name.
    start: dict[str, str]
    # The versions of Python and of the script's packages, by name.
    versions: dict[str, str]

    def __init__(self, runner: Runner) -> None:
        self.runner = runner
        self.attributes = runner.attributes
        self.terms = runner.script.terms
        # Whether computing a batch again gives the same bits. In "fast" mode, a GPU may not.
        self.is_repeatable = runner.is_bitwise or runner.device.type == "cpu"
        # The attributes that a warning has already named.
        self.named: set[str] = set()
        # Set by each probe, for `choose_attention`: whether its autograd graph may contain a fused
        # attention kernel.
        self.may_have_fused_attention = False

    @abstractmethod
    def probe_batch(self, batch: Any, step: int, shard: int) -> str:
        """Returns a digest of what the model computes from `batch`. Leaves the state unchanged."""

    @abstractmethod
    def state_digests(self) -> Snapshot:
        """A digest of each part of the state."""

    @abstractmethod
    def inspection(self, source: BatchSource, location: tuple[int, int, int, int]) -> Inspection:
        """Prepares to recompute a shard. `location` has the fields of `ShardInStep`."""

    @abstractmethod
    def review_first_batches(self) -> None:
        """Called at startup, after two different batches have been probed."""

    @abstractmethod
    def has_new_drift(self) -> bool:
        """Whether `check_drift` has anything to check."""

    @abstractmethod
    def check_drift(
        self, source: BatchSource, step: int, validation: ValidationBatch | None
    ) -> None:
        """Checks that results don't depend on drift. Runs at a checkpoint and in a trial."""

    def part_digests(self) -> list[tuple[str, int]]:
        """The first 64 bits of each of `state_digests`, for Rust."""
        return [(name, int(digest[:16], 16)) for name, digest in self.state_digests().items()]

    def attribute_snapshot(self) -> Snapshot:
        return self.attributes.snapshot()

    def probe(self, source: BatchSource, step: int, shard: int) -> Probe:
        batch = source()
        samples = batch_digest(batch)
        if self.runner.device.type != "cpu":
            batch = to_device(batch, self.runner.device)
        with hook_files.discarding():
            return {"batch": samples, "result": self.probe_batch(batch, step, shard)}

    def probe_evaluation(self, validation: ValidationBatch, step: int) -> Snapshot:
        """Digests the metrics of one batch, on rank 0 if there are ranks."""
        source, samples = validation
        runner = self.runner
        runner.begin_evaluation(step + 1)
        with hook_files.discarding():
            runner.evaluate(source, 0, 0, samples)
        digests = runner.evaluation.digests()
        # Begin again, to release the rank and the results.
        runner.begin_evaluation(step + 1)
        return digests

    def check_start(
        self, first: BatchSource, other: BatchSource, again: BatchSource
    ) -> tuple[str, str]:
        """Runs the startup check: probes a shard, then another batch, then the first shard again.
        Returns the package versions in use, and a digest of those versions and the results.
        `again` is a second load of the same samples as `first`, so the dataset is checked too.
        """
        state = self.state_digests()
        self.choose_attention(first)
        step = 0
        probe = self.probe(first, step, 0)
        after_first = self.attribute_snapshot()
        self.probe(other, step, 0)
        self.review_first_batches()
        after_other = self.attribute_snapshot()
        repeated = self.probe(again, step, 0)
        self.reset_baseline()
        self.require_unchanged(state, "loss")
        # Attributes that differ although the same batch was just computed, such as call counters.
        counters = differences(after_first, self.baseline)
        self.recorded = set(differences(after_first, after_other)) - set(counters)
        self.judge(
            "when a determinism check runs the same micro-batch twice", [probe, repeated], counters
        )
        self.start = self.start_digests(state, probe, repeated)
        self.versions = packages.versions(self.runner.script)
        versions = [f"{name} {version}" for name, version in self.versions.items()]
        if self.runner.device.type == "cpu":
            versions.append(f"instruction set {torch.backends.cpu.get_cpu_capability()}")
        return ", ".join(versions), hash_of([versions, self.start])

    def start_digests(self, state: Snapshot, probe: Probe, repeated: Probe) -> dict[str, str]:
        """The digests that all workers must agree on. In "fast" mode, they omit the model's result,
        and also the batch if loading it a second time gave another one.
        """
        if self.runner.is_bitwise:
            compared = ["batch", "result"]
        elif probe["batch"] == repeated["batch"]:
            compared = ["batch"]
        else:
            compared = []
        digests = {**state, **{f"the first {name}": probe[name] for name in compared}}
        if self.runner.sampler:
            digests["the order of sampler()"] = self.runner.sampler.digest(0)
        return digests

    def choose_attention(self, source: BatchSource) -> None:
        """On a GPU in "bitwise" mode, keeps fused attention only if the model may use it and every
        operator has a deterministic kernel. Otherwise switches to unfused attention.

        PyTorch makes fused attention deterministic only in *strict* mode, in which any operator
        without a deterministic kernel raises an error. Unfused attention does not need that mode.
        """
        kernels = self.runner.kernels
        if not kernels.is_strict:
            return
        try:
            # The digests are not needed. The probe fails if strict mode rejects an operator, and
            # sets `may_have_fused_attention`.
            self.probe(source, 0, 0)
        except (RuntimeError, ConvoyError) as error:
            if not needs_unfused_attention(error):
                raise
        else:
            if self.may_have_fused_attention:
                return
        kernels.unfuse_attention()

    def reset_baseline(self) -> None:
        """Call this after any further passes that every worker makes while it loads."""
        self.baseline = self.attribute_snapshot()

    def describe_code(self) -> tuple[str, dict[str, str], str, str]:
        """Returns the fields of Rust's `ScriptFingerprint`: the source files as JSON, the package
        versions, a digest of the CPU kernels, and a digest of the startup results.
        """
        files = json.dumps(self.runner.sources.describe())
        versions = {
            shorten(name): shorten(version)
            for name, version in list(self.versions.items())[:MAX_VERSIONS]
        }
        # CPUs with the same instruction set may differ in their kernels for half precision.
        with self.runner.autocast():
            mixed_precision = kernel_digest()
        kernels = hash_of(
            [torch.backends.cpu.get_cpu_capability(), kernel_digest(), mixed_precision]
        )
        return files, versions, kernels, hash_of(self.start)

    def report(self, steps: int) -> None:
        """Runs the script's `report`. Only one worker does so, so it must not change the state."""
        save_model_files(self.runner.script)
        if "report" in self.runner.script.functions:
            state = self.state_digests()
            self.runner.report(steps)
            if changed := differences(state, self.state_digests()):
                raise ScriptError(
                    f"report() changes {list_names(changed)}, but only one worker calls report()",
                    hint="modify a copy instead",
                )

    def require_unchanged(self, state: Snapshot, function: str) -> None:
        """`function` is "loss" or "evaluate": the one that has run since `state` was taken."""
        name = {"loss": self.function, "evaluate": self.terms.evaluate}[function]
        if changed := differences(state, self.state_digests()):
            raise ScriptError(
                f"{name} changes {list_names(changed)}, which would make the workers diverge",
                hint=self.terms.changed_model_cure,
            )

    def judge(self, when: str, probes: list[Probe], suspects: list[str]) -> None:
        """`suspects` are the attributes that differed between the probes, which is harmless if
        those are equal. Differing probes are an error in "bitwise" mode. In "fast" mode they are
        refused only with suspects. `when` continues the message "the samples differ ...".
        """
        if all_equal(probes):
            if names := self.not_yet_named(suspects):
                self.runner.script.warn(
                    Code.UNSAVED_STATE,
                    f"{names} will differ between workers",
                    "this is fine for a cache or a log, but training results must not depend on it",
                )
        elif self.runner.is_bitwise:
            raise self.fault(when, probes, suspects)
        elif suspects:
            self.refuse(self.fault(when, probes, suspects))

    def refuse(self, fault: ScriptError) -> None:
        """For "fast" mode, in which the user may know that the attributes are not the cause."""
        what_changes = ": ".join([fault.headline, *fault.causes])
        self.runner.refusals.refuse("unsaved_attributes", what_changes, *fault.hints)

    def fault(self, when: str, probes: list[Probe], suspects: list[str]) -> ScriptError:
        """Builds the error for differing probes, blaming either the dataset or the model. Probes
        with neither "batch" nor "result" stand for a difference in the saved state.
        """
        is_data = not all_equal(probe.get("batch") for probe in probes)
        if is_data:
            subject = "the training samples"
        elif "result" in probes[0]:
            subject = self.result
        else:
            subject = "the weights or the optimizer's state"
        # Keep only the suspects on the side at fault: not the model's for a data mismatch, and not
        # the datasets' otherwise.
        unrelated_roots = ("model",) if is_data else ("dataset", "validation_dataset")
        related = [path for path in suspects if root_of(path) not in unrelated_roots]
        cures = [DATASET_CURE] if is_data else self.model_cures
        if self.runner.device.type != "cpu" and not is_data:
            # If no attribute is to blame, a kernel is likelier than a value that the model keeps.
            cures = [*cures, GPU_CURE] if related else [GPU_CURE]
        if related:
            cause = f"{VARYING_VALUES}: {list_names(map(container_of, related))}"
        else:
            cause = "the script depends on values that are not saved with the job's state"
            cures = [RANDOMNESS_CURE, *cures]
        return ScriptError(
            f"{subject} differ {when}",
            cause=cause,
            hint=cures[:MAX_CURES],
            code=Code.UNSAVED_STATE if related else Code.NONDETERMINISTIC,
        )

    def evaluation_fault(self, when: str, metrics: list[str], drift: list[str]) -> ScriptError:
        return ScriptError(
            f"the results of the evaluation differ {when}. The affected metrics are "
            f"{list_names(metrics)}",
            cause=f"{VARYING_VALUES}: {list_names(map(container_of, drift))}",
            hint=self.terms.unsaved_evaluation_cure,
            code=Code.UNSAVED_STATE,
        )

    def drift(self) -> Snapshot:
        """The attributes that have changed since the start."""
        now = self.attribute_snapshot()
        return {
            path: now.get(path, "")
            for path in differences(self.baseline, now)
            if path not in self.recorded
        }

    def drift_digest(self) -> Snapshot:
        return {"drift": hash_of(sorted(self.drift().items()))}

    def new_warnings(self) -> list[str]:
        """Returns the warnings that the worker has not logged yet."""
        if names := self.not_yet_named(self.drift()):
            self.runner.script.warn(
                Code.UNSAVED_STATE, f"{names} changed, but is not saved in checkpoints"
            )
        for headline, hints in self.runner.sources.pins.new_warnings():
            self.runner.script.warn(Code.CHANGED_CODE, headline, *hints)
        return self.runner.warning_log.new_lines()

    def not_yet_named(self, paths: Iterable[str]) -> str:
        """Lists the attributes that no warning has named yet, and marks them as named."""
        names = [name for name in map(container_of, paths) if name not in self.named]
        self.named.update(names)
        return list_names(names)

    def blame_state(self, step: int, probes: list[Probe], drifts: list[Snapshot]) -> None:
        """Called when the workers' states differ. Raises an error if the script is to blame. It
        returns if faulty hardware is likelier, which would affect one worker and no attributes.
        """
        suspects = explaining(drifts, probes)
        distinct_probes = {hash_of(probe) for probe in probes}
        # With only two workers, one faulty node would also make all of them differ.
        all_disagree = len(probes) > 2 and len(distinct_probes) == len(probes)
        if suspects or all_disagree:
            raise self.fault(f"between workers after step {step}", probes, suspects)

    def blame_shard(
        self,
        when: str,
        probes: list[Probe],
        repeated: list[Probe],
        drifts: list[Snapshot],
        is_handover: bool,
    ) -> None:
        """Called when workers got different results for one shard, which each then computed twice:
        `probes` and `repeated`. Raises an error if the script is to blame, and returns if a node
        may be at fault.
        """
        if all_equal(probes + repeated):
            return
        # For each worker, whether it got the same result both times.
        is_stable = [first == second for first, second in zip(probes, repeated, strict=True)]
        is_data = not all_equal(probe["batch"] for probe in probes + repeated)
        # After a handover (a state transfer to a new worker), hardware is not suspected: the new
        # worker has just shown at startup that it computes the same results as the others.
        # Otherwise, stable but different results are the script's fault only if drift explains
        # them. It is also at fault if the batches differ, or if no worker can repeat its result.
        is_systematic = all(is_stable) and (is_handover or explaining(drifts, probes))
        if is_systematic or is_data or not any(is_stable):
            # If all workers have the same drift, suspect every attribute in it.
            suspects = differing(drifts) or list(drifts[0])
            raise self.fault(when, probes + repeated, suspects)

    def blame_restore(self, step: int, probes: list[Probe]) -> None:
        """Always raises. `probes` holds the stored probe, and the differing one after loading."""
        fault = self.fault(f"before and after restoring the checkpoint of step {step}", probes, [])
        raise ScriptError(
            fault.headline,
            cause=f"{fault.causes[0]}, or its data or code was modified",
            hint=[
                "check earlier logs for attributes that changed",
                "to continue anyway, use `convoy fork`",
            ],
            code=Code.UNSAVED_STATE,
        )


def batch_digest(batch: Any) -> str:
    return hash_of(Attributes({"batch": unwrapped(batch)}).snapshot(max_elements=None))


def hash_of(value: object) -> str:
    return hashlib.blake2b(json.dumps(value).encode(), digest_size=16).hexdigest()

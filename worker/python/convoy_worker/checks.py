"""Finds code whose results depend on more than the state, the step and the shard, and names the
attributes that are to blame.

The basis is a *probe*: digests of one shard's batch and of what the model computes from it.
"""

import hashlib
import json
from abc import ABC, abstractmethod
from collections.abc import Iterable
from typing import Any

import torch

from . import packages
from .attributes import Attributes, Snapshot, container_of, differences
from .datasets import BatchSource, to_device
from .errors import DATASET_CURE, RANDOMNESS_CURE, ConvoyError, ScriptError, list_names
from .inspection import Inspection
from .kernel_probe import kernel_digest
from .kernel_settings import needs_unfused_attention
from .replica import Replica
from .reports import save_model_files
from .sources import MAX_VERSIONS, shorten

Probe = dict[str, str]

GPU_CURE = 'If an operator has no deterministic GPU kernel, set training.reproducibility = "fast".'


class Checks(ABC):
    # The script's function that computes a data shard, and what a probe digests of it.
    function: str
    result: str
    model_cure: str

    def __init__(self, replica: Replica) -> None:
        self.replica = replica
        self.attributes = replica.attributes
        self.named: set[str] = set()
        # Set by each probe.
        self.may_have_fused_attention = False

    @abstractmethod
    def probe_batch(self, batch: Any, step: int, shard: int) -> str:
        """Digests what is computed from the batch. Leaves the state unchanged."""

    @abstractmethod
    def state_digests(self) -> Snapshot:
        """A digest of each part of the state."""

    @abstractmethod
    def inspection(self, source: BatchSource, where: tuple[int, int, int, int]) -> Inspection:
        """`where` has the fields of `ShardInStep`."""

    @abstractmethod
    def review_first_batches(self) -> None:
        """Runs after the probes of two different batches."""

    def part_digests(self) -> list[tuple[str, int]]:
        return [(name, int(digest[:16], 16)) for name, digest in self.state_digests().items()]

    def attribute_snapshot(self) -> Snapshot:
        return self.attributes.snapshot()

    def probe(self, source: BatchSource, step: int, shard: int) -> Probe:
        batch = source()
        samples = batch_digest(batch)
        if self.replica.device.type != "cpu":
            batch = to_device(batch, self.replica.device)
        return {"batch": samples, "result": self.probe_batch(batch, step, shard)}

    def check_start(self, first: BatchSource, other: BatchSource, again: BatchSource) -> tuple[str, str]:
        """Computes a shard, another batch, and the first again. Returns the versions in use, and a
        digest of them and of the results.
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
        self.baseline = self.attribute_snapshot()
        self.require_unchanged(state, self.function)
        counters = differences(after_first, self.baseline)
        # Values such as the latest loss follow from the batch, so they rightly differ between
        # workers.
        self.recorded = set(differences(after_first, after_other)) - set(counters)
        self.judge("when a determinism check runs the same micro-batch twice", [probe, repeated], counters)
        # In "fast", only the state and the order of the samples must be equal on all workers.
        compared = ["batch", "result"] if self.replica.is_bitwise else ["batch"] if probe["batch"] == repeated["batch"] else []
        self.start = {**state, **{f"the first {name}": probe[name] for name in compared}}
        if self.replica.sampler:
            self.start["the order of sampler()"] = self.replica.sampler.digest(0)
        self.versions = packages.versions(self.replica.script)
        versions = [f"{name} {version}" for name, version in self.versions.items()]
        if self.replica.device.type == "cpu":
            versions.append(f"instruction set {torch.backends.cpu.get_cpu_capability()}")
        return ", ".join(versions), hash_of([versions, self.start])

    def choose_attention(self, source: BatchSource) -> None:
        """Keeps fused attention on a GPU only if the model has some, and no operator objects."""
        kernels = self.replica.kernels
        if not kernels.is_strict:
            return
        try:
            self.probe(source, 0, 0)
        except (RuntimeError, ConvoyError) as error:
            if not needs_unfused_attention(error):
                raise
        else:
            if self.may_have_fused_attention:
                return
        kernels.unfuse_attention()

    def reset_baseline(self) -> None:
        """Call after further passes that every worker makes while it loads."""
        self.baseline = self.attribute_snapshot()

    def describe_code(self) -> tuple[str, dict[str, str], str, str]:
        """The files as JSON, the versions, the kernels and the results of a `ScriptFingerprint`."""
        files = json.dumps(self.replica.sources.describe())
        versions = {shorten(name): shorten(version) for name, version in list(self.versions.items())[:MAX_VERSIONS]}
        # CPUs with the same instruction set may differ in their kernels for half precision.
        with self.replica.autocast():
            mixed_precision = kernel_digest()
        kernels = hash_of([torch.backends.cpu.get_cpu_capability(), kernel_digest(), mixed_precision])
        return files, versions, kernels, hash_of(self.start)

    def report(self, steps: int) -> None:
        """Only one worker runs the script's `report`, so it must leave the state alone."""
        save_model_files(self.replica.script)
        if "report" in self.replica.script.functions:
            state = self.state_digests()
            self.replica.report(steps)
            if changed := differences(state, self.state_digests()):
                raise ScriptError(f"report() changes {list_names(changed)}, but only one worker calls it: modify a copy instead")

    def require_unchanged(self, state: Snapshot, function: str) -> None:
        if changed := differences(state, self.state_digests()):
            raise ScriptError(
                f"{function} changes {list_names(changed)}, but workers call it for different batches: move the change to model() or after_step()"
            )

    def judge(self, when: str, probes: list[Probe], suspects: list[str]) -> None:
        """Refuses results that differ, and warns of attributes that differ without an effect so
        far.
        """
        warnings = self.replica.script.warnings
        if all_equal(probes):
            if names := self.not_yet_named(suspects):
                warnings.append(f"{names} will differ between workers. That is fine for a cache or a log, but no result may ever depend on it")
        elif self.replica.is_bitwise:
            raise self.fault(when, probes, suspects)
        elif suspects:
            warnings.append(str(self.fault(when, probes, suspects)))

    def fault(self, when: str, probes: list[Probe], suspects: list[str]) -> ScriptError:
        is_data = not all_equal(probe.get("batch") for probe in probes)
        subject = "the samples of dataset()" if is_data else self.result if "result" in probes[0] else "the weights or the optimizer's state"
        related = [path for path in suspects if not path.startswith("model" if is_data else ("dataset", "validation_dataset"))]
        cure = DATASET_CURE if is_data else self.model_cure
        if self.replica.device.type != "cpu" and not is_data:
            cure += f" {GPU_CURE}"
        if related:
            return ScriptError(
                f"{subject} differ {when}. Values that are not saved with the job's state also differ: {list_names(map(container_of, related))}\n{cure}"
            )
        return ScriptError(f"{subject} differ {when}: the script depends on values that are not saved with the job's state\n{RANDOMNESS_CURE} {cure}")

    def drift(self) -> Snapshot:
        """The attributes that have changed since the start."""
        now = self.attribute_snapshot()
        return {path: now.get(path, "") for path in differences(self.baseline, now) if path not in self.recorded}

    def drift_digest(self) -> Snapshot:
        return {"drift": hash_of(sorted(self.drift().items()))}

    def new_warnings(self) -> list[str]:
        """What the worker has not logged yet."""
        if names := self.not_yet_named(self.drift()):
            self.replica.script.warnings.append(f"{names} changed, but is not saved in checkpoints")
        self.replica.script.warnings.extend(self.replica.sources.pins.new_warnings())
        return self.replica.warning_log.new_lines()

    def not_yet_named(self, paths: Iterable[str]) -> str:
        names = [name for name in map(container_of, paths) if name not in self.named]
        self.named.update(names)
        return list_names(names)

    def blame_state(self, step: int, probes: list[Probe], drifts: list[Snapshot]) -> None:
        """Looks for a script bug when workers' states differ. A hardware fault would affect only
        one worker, and no attributes.
        """
        suspects = explaining(drifts, probes)
        if suspects or 2 < len(probes) == len({hash_of(probe) for probe in probes}):
            raise self.fault(f"between workers after step {step}", probes, suspects)

    def blame_shard(self, when: str, probes: list[Probe], repeated: list[Probe], drifts: list[Snapshot], is_handover: bool) -> None:
        """The workers got different results for one shard, which each computed twice. Returns if a
        node may be at fault.
        """
        if all_equal(probes + repeated):
            return
        is_stable = [first == second for first, second in zip(probes, repeated, strict=True)]
        is_data = not all_equal(probe["batch"] for probe in probes + repeated)
        # A new worker has just proved that it computes the bits of the others.
        is_systematic = all(is_stable) and (is_handover or explaining(drifts, probes))
        if is_systematic or is_data or not any(is_stable):
            raise self.fault(when, probes + repeated, differing(drifts) or list(drifts[0]))

    def blame_restore(self, step: int, probes: list[Probe]) -> None:
        fault = self.fault(f"from those before the checkpoint of step {step}", probes, [])
        raise ScriptError(
            f"{fault}\nCheck earlier logs for attributes that changed. Modified data or code can also cause this. To continue anyway, use `convoy fork`."
        )


def batch_digest(batch: Any) -> str:
    return hash_of(Attributes({"batch": batch}).snapshot(max_elements=None))


def hash_of(value: object) -> str:
    return hashlib.blake2b(json.dumps(value).encode(), digest_size=16).hexdigest()


def all_equal(values: Iterable[Any]) -> bool:
    first, *others = values
    return all(other == first for other in others)


def explaining(drifts: list[Snapshot], probes: list[Probe]) -> list[str]:
    """The attributes that divide the workers as their results do. A log differs on all of them."""

    def groups(values: list[Any]) -> list[int]:
        return [values.index(value) for value in values]

    return [path for path in dict.fromkeys(differing(drifts)) if groups([drift.get(path) for drift in drifts]) == groups(probes)]


def differing(snapshots: list[Snapshot]) -> list[str]:
    return [path for other in snapshots[1:] for path in differences(snapshots[0], other)]

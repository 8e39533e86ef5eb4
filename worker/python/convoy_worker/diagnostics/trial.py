"""The *trial* with which `convoy new` and `convoy validate` check a script: one process trains a
step and saves its state, and then a fresh process must continue from that state with bit-identical
results. A *probe* holds digests of one data shard's batch and of what the model computes from it.
*Drift* is a change to Python attributes that are not part of the saved state; see `checks`.

The trial also gathers what `convoy new` needs to choose a batch size.
"""

import contextlib
import json
import warnings
from typing import Any, NoReturn

from torch import Tensor

from convoy_worker.data.batch_file import read_batch, write_batch
from convoy_worker.data.datasets import BatchSource
from convoy_worker.data.loading import Request
from convoy_worker.data.trial_loaders import FORK_CURE
from convoy_worker.diagnostics.batch_advice import bytes_per_sample
from convoy_worker.diagnostics.check_server import hand_over
from convoy_worker.diagnostics.checks import Checks, batch_digest
from convoy_worker.diagnostics.comparisons import Probe
from convoy_worker.diagnostics.inspection import ShardInStep
from convoy_worker.objects.attributes import Snapshot, container_of, differences
from convoy_worker.process.errors import RANDOMNESS_CURE, Code, ScriptError, list_names
from convoy_worker.script.stated_batch import stated_batch
from convoy_worker.tensors.packing import pack, unpack

WHEN = "between the original process and a fresh process that continues from the same state"
RANDOM_DECODE_CURE = "if decode() augments, define validation_decode(sample) without that"
# How many epochs at each end of the job are tried, since training recipes tend to change their
# augmentation in the first or last epochs.
CHECKED_EPOCHS = 25
# The size of the batches that this module loads itself.
CHECKED_SAMPLES = 8
# How many job seeds `is_validation_random` tries.
CHECKED_SEEDS = 4
# How many samples `check_set_epoch` reads in each epoch that it tries.
SAMPLES_IN_EACH_EPOCH = 2
# Hugging Face's libraries keep downloaded code in these packages. It belongs in no project.
DOWNLOADED_PACKAGES = ("datasets_modules/", "evaluate_modules/", "transformers_modules/")


class Trial:
    """`src/trial.rs` trains the steps and calls these methods. The first process calls `save_state`
    and `start_fresh_process`. The fresh one calls `load_state` and `compare`, and then reports.
    """

    # Set by `save_state` in the first process: the state, and a digest of each of its parts.
    packed_state: Tensor
    saved_digests: Snapshot
    # Set by `load_state` in the fresh process: what `observe` returned in the first one.
    earlier: dict[str, Any]

    def __init__(self, checks: Checks) -> None:
        self.checks = checks
        self.runner = checks.runner
        self.runner.train_without_peers()
        # The check installs these hooks itself, so the warning would mislead the user.
        warnings.filterwarnings("ignore", ".*when there are global hooks on modules")
        self.check_loaders()

    def check_loaders(self) -> None:
        """Reads a batch of each split in forked processes, as a job does."""
        loaders = self.runner.trial_loaders
        if loaders is None:
            return
        first_raw_requests = self.runner.datasets.first_raw_requests
        digests = set(map(batch_digest, loaders.load(self.first_request(is_training=True))))
        if len(digests) > 1 and self.runner.is_bitwise:
            raise ScriptError(
                "the training samples differ between two data loader processes",
                hint=[FORK_CURE, RANDOMNESS_CURE],
                code=Code.NONDETERMINISTIC,
            )
        if self.runner.datasets.validation_samples or "validation" in first_raw_requests:
            loaders.load(self.first_request(is_training=False))
        loaders.close()

    def first_request(self, is_training: bool) -> Request:
        """A data shard from the start of a split."""
        runner = self.runner
        split = "training" if is_training else "validation"
        if split in runner.datasets.first_raw_requests:
            return runner.datasets.first_raw_requests[split]
        if is_training and runner.sampler:
            return runner.sampler.request(0, 0)
        samples = runner.datasets.samples if is_training else runner.datasets.validation_samples
        shard_samples = runner.training["global_batch"] // runner.data_shards
        return Request(is_training, epoch=0, indexes=list(range(min(samples, shard_samples))))

    def save_state(self, engine: str) -> None:
        """Keeps the state for `start_fresh_process`. `engine` is Rust's part of it, as JSON."""
        self.packed_state = pack(self.runner.state_tensors(engine))
        self.saved_digests = self.checks.state_digests()

    def observe(self, probe: Probe) -> dict[str, Any]:
        """Collects what `compare` needs from each of the two processes. Each calls this after
        training the same step from the saved state. `probe` was taken before that step.
        """
        checks = self.checks
        return {
            # Digests from startup, before any state was loaded, such as of the initial weights.
            "start": checks.start,
            "probe": probe,
            "state": checks.state_digests(),
            "attributes": checks.attribute_snapshot(),
            "drift": checks.drift(),
        }

    def start_fresh_process(self, probe: Probe) -> NoReturn:
        """Ends this process, and passes its results on."""
        # `write_batch` stores any picklable value in an in-memory file.
        hand_over(write_batch((self.packed_state, self.saved_digests, self.observe(probe))))

    def load_state(self, file: int) -> str:
        """Loads the earlier process's state, and returns Rust's part of it."""
        packed_state, saved_digests, self.earlier = read_batch(file)
        engine = self.runner.load_state(unpack(packed_state), is_fork=False)
        if lost := differences(saved_digests, self.checks.state_digests()):
            raise ScriptError(
                "load_state_dict() does not restore what state_dict() returned for "
                f"{list_names(lost)}",
                hint="make the two match",
                code=Code.UNSAVED_STATE,
            )
        return engine

    def compare(self, probe: Probe) -> None:
        """Compares this fresh process with the earlier one. Raises an error if they disagree."""
        earlier = self.earlier
        fresh = self.observe(probe)
        differing = differences(earlier["attributes"], fresh["attributes"])
        drifted = [path for path in differing if path in earlier["drift"] or path in fresh["drift"]]
        # Suspect the attributes that training has changed. Others that differ, such as a start
        # time, are suspected only if there are no such attributes.
        suspects = drifted or differing

        probes = [earlier["probe"], probe]
        if earlier["probe"] != probe:
            # This is an error in "bitwise" mode, and a refusal in "fast".
            self.checks.judge(WHEN, probes, suspects)
        else:
            # With equal probes, this only warns that the attributes will differ between workers.
            self.checks.judge(WHEN, probes, drifted)
            if self.checks.is_repeatable and earlier["state"] != fresh["state"]:
                # Given no batch and no result, `fault` blames the weights and the optimizer.
                raise self.checks.fault(WHEN, [{}], suspects)

        if differing_at_start := differences(earlier["start"], fresh["start"]):
            # Also name the attributes that differ, since one of them may be the cause.
            names = list_names([*differing_at_start, *map(container_of, differing)])
            raise ScriptError(
                f"two processes start with different values for {names}",
                hint=RANDOMNESS_CURE,
                code=Code.NONDETERMINISTIC,
            )
        self.check_set_epoch()

    def check_set_epoch(self) -> None:
        """Checks that `set_epoch` can return to an earlier epoch, which happens when loaders have
        prefetched ahead and training goes back. Reading samples in between reveals in-place changes
        that depend on the epoch.
        """
        datasets = self.runner.datasets
        epochs = range(self.runner.training["epochs"])
        if not datasets.epoch_aware:
            return
        sampler = self.runner.sampler
        if sampler:
            request = sampler.request(0, 0)
        else:
            indexes = list(range(min(datasets.samples, CHECKED_SAMPLES)))
            request = Request(is_training=True, epoch=0, indexes=indexes)
        before = batch_digest(datasets.load(request))
        attributes = self.checks.attribute_snapshot()
        for epoch in sorted({*epochs[:CHECKED_EPOCHS], *epochs[-CHECKED_EPOCHS:]}):
            datasets.set_epoch(epoch)
            # Training never asks for this batch, so its errors don't count.
            with contextlib.suppress(Exception):
                datasets.load(
                    request._replace(epoch=epoch, indexes=request.indexes[:SAMPLES_IN_EACH_EPOCH])
                )
        probes = [{"batch": before}, {"batch": batch_digest(datasets.load(request))}]
        self.checks.judge(
            "when set_epoch(0) is called again after later epochs",
            probes,
            differences(attributes, self.checks.attribute_snapshot()),
        )

    def is_validation_random(self) -> bool:
        """Whether a validation batch depends on the seed. This overwrites the seeder's job seed."""
        datasets = self.runner.datasets
        indexes = list(range(min(datasets.validation_samples, CHECKED_SAMPLES)))
        request = Request(is_training=False, epoch=0, indexes=indexes)
        request = datasets.first_raw_requests.get("validation", request)
        if not request.indexes:
            return False
        digests = set()
        for seed in range(CHECKED_SEEDS):
            datasets.seeder.job_seed = seed
            digests.add(batch_digest(datasets.load(request)))
        return len(digests) > 1

    def batch_advice(
        self, source: BatchSource, step: int, samples: int
    ) -> tuple[int | None, int | None, int]:
        """The batch size that the script states, and the memory of a sample and of the weights."""
        only_shard = ShardInStep(step, shard=0, samples=samples, step_samples=samples)
        inspection = self.checks.inspection(source, only_shard)
        return (
            stated_batch(self.runner.script, self.runner.data_shards),
            bytes_per_sample(inspection),
            self.runner.weight_bytes(),
        )

    def names_to_accept(self) -> list[str]:
        """The value of `python.accept` with which a job would train."""
        refusals = self.runner.script.refusals
        return list(dict.fromkeys([*refusals.accepted, *refusals.found]))

    def report(self) -> tuple[str, list[str], list[str]]:
        """The script's parameters as JSON, its notes, and each of its warnings as JSON."""
        script = self.runner.script
        if generators := self.runner.seeder.found:
            script.notes.append(f"Convoy seeds {list_names(generators)} for each batch")
        names = self.runner.sources.outside_names()
        if outside := [name for name in names if not name.startswith(DOWNLOADED_PACKAGES)]:
            script.notes.append(
                "these modules are outside the job's code, so they are checked for changes but not "
                f"uploaded: {list_names(outside)}. To include them, set python.project to a folder "
                "that contains them"
            )
        script.notes += script.refusals.accepted_notes()
        script.refusals.warn_of_unused_names(script.warn)
        if self.is_validation_random():
            script.warn(
                Code.NONDETERMINISTIC,
                "validation batches are augmented at random",
                f"check their transforms, and {script.terms.random_collate_cure}",
                *([RANDOM_DECODE_CURE] if "decode" in script.functions else []),
            )
        if extra := self.runner.extra_state_names():
            script.warn(
                Code.UNSUPPORTED_FEATURE,
                f"`convoy fetch` leaves out {list_names(extra)}",
                "return a tensor from get_extra_state(), or load with strict=False",
            )
        return (
            json.dumps(script.defaults),
            list(dict.fromkeys(script.notes)),
            self.runner.warning_log.diagnostics(),
        )

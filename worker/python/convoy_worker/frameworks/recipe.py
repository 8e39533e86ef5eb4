"""Translates the *recipe* of a Lightning or Hugging Face Trainer (its batch size, training length
and similar settings) into job spec keys, and refuses a spec that differs.

A *data shard* is one of the micro-batches into which Convoy splits each step's global batch.
Each is a rank with a copy of the Trainer, which may accumulate several batches in a step.
"""

import json
import math
from typing import Any

from torch import nn
from torch.utils import data

from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.needed_keys import need, withdraw
from convoy_worker.script.original_loop import has_batch_norm
from convoy_worker.script.script import Script
from convoy_worker.training.logged_values import MAX_NAME_BYTES

# The values that these keys have if the spec does not set them.
DEFAULTS = {"training.drop_last": False, "training.best_is": "highest"}
# The spec values that mean that an optional setting is off.
OFF_VALUES = (None, "pytorch", "f32")
# Convoy already knows whether higher or lower is better for these metrics.
STANDARD_METRICS = ("loss", "accuracy")
# A fork with other batches changes these on purpose.
KEYS_OF_BATCH_CHANGE = ("training.global_batch", "training.steps", "training.evaluate_every_steps")
# `python.accept` names a key in which the spec may differ from the Trainer, as `--set` does; see
# `cli/shared/src/settings/accepted.rs`. Each key here also differs if one of its others is set.
DEPENDENT_KEYS = {
    "training.best_is": ("training.best_by",),
    "training.data_shards": ("training.global_batch",),
    "training.epochs": ("training.steps",),
    "training.evaluate_every_steps": ("training.epochs", "training.steps"),
    "training.global_batch": ("training.data_shards",),
    "training.steps": ("training.epochs",),
}
NEW_SPEC_CURE = (
    "to follow the Trainer, change the spec to match, or write it again with `convoy new`"
)


class Recipe:
    """Declares the settings of a Trainer as keys of the spec. This never changes the running
    job, which follows its spec: it only records a key with `need`, for `convoy new` to write into
    the spec that it generates, and adds refusals.
    """

    def __init__(self, script: Script) -> None:
        self.script = script
        self.tables = {"python": script.python, "training": script.training}

    def declare(self, key: str, value: object) -> None:
        """Declares that the Trainer implies `key = value`. `convoy new` writes this into the spec.
        A spec with another value is refused, since it may be older than an edit of the script.
        """
        need(key, value)
        if self.script.batch_changes.all and key in KEYS_OF_BATCH_CHANGE:
            return
        table, name = key.split(".")
        given = self.tables[table].get(name, DEFAULTS.get(key))
        if given != value:
            spec_state = "does not set this key" if given is None else f"has {json.dumps(given)}"
            self.refuse_key(
                key,
                f"the script's Trainer implies {key} = {json.dumps(value)}, but the spec "
                f"{spec_state}",
            )

    def refuse_key(self, key: str, what_changes: str, cure: str = NEW_SPEC_CURE) -> None:
        name = self.script.refusals.accepted_among(DEPENDENT_KEYS.get(key, ())) or key
        self.script.refuse_unless_accepted(name, what_changes, cure)

    def declare_optional(self, key: str, value: object | None) -> None:
        """None means that the Trainer has this setting turned off."""
        if value is not None:
            self.declare(key, value)
            return
        if given := self.given(key):
            self.refuse_key(
                key,
                f"the spec sets {key} = {json.dumps(given)}, which the script's Trainer does not "
                "use",
            )

    def given(self, key: str) -> Any:
        """The spec's value of an optional setting, or None if that is off."""
        table, name = key.split(".")
        value = self.tables[table].get(name)
        return None if value in OFF_VALUES else value

    def choose(self, key: str, own: Any) -> Any:
        """The value of a setting that the Trainer applies itself. `own` is the Trainer's, or None
        if it is off. The spec may repeat it; any other value is refused, or else replaces it.
        """
        given = self.given(key)
        if given in (None, own):
            return own
        trainer_state = "does not use it" if own is None else f"has {json.dumps(own)}"
        self.refuse_key(
            key,
            f"the spec sets {key} = {json.dumps(given)}, but the script's Trainer {trainer_state}",
        )
        return given

    def declare_drop_last(self, drops_last: bool, size: int | None) -> None:
        """Batches of one sample are never short, so the key may have either value for them."""
        if drops_last or size != 1:
            self.declare_optional("training.drop_last", True if drops_last else None)

    def declare_last_batch(self, samples: int, batches_per_shard: int) -> None:
        """For a spec without `training.short_last_batch`, which `convoy new` has not always
        written. `samples` are those of a pass.
        """
        training = self.script.training
        if training["plans_all_draws"] or training.get("drop_last"):
            return
        if samples % training["global_batch"] == 0:
            return
        if self.script.has_sampler or batches_per_shard > 1:
            self.declare("training.short_last_batch", True)
            return
        self.script.notes.append(
            "the job has no short last batch. To get the Trainer's, set "
            "training.short_last_batch = true"
        )

    def batches_per_shard(self, size: int | None, accumulation: int) -> int:
        """How many batches a rank accumulates in a step. That is less than the Trainer's
        `accumulation` if the spec divides those batches among more data shards. `size` is None for
        the batches of a sampler.
        """
        training = self.script.training
        if self.script.python.get("form") == "step":
            # Stored jobs with this key have made the batches smaller instead.
            return accumulation
        if size is not None:
            return min(math.ceil(self.shard_size() / size), accumulation)
        has_shard_per_batch = training["data_shards"] % accumulation == 0
        return 1 if has_shard_per_batch and not training["plans_all_draws"] else accumulation

    def job_devices(self, size: int | None, accumulation: int, devices: int) -> int:
        """The number of devices on which the Trainer would have the spec's batches. That is more
        than its own `devices` if the spec gives each of more workers a whole batch.
        """
        training = self.script.training
        batches = training["data_shards"] * self.batches_per_shard(size, accumulation)
        count, rest = divmod(batches, accumulation)
        is_whole = size is None or training["global_batch"] == size * batches
        return max(devices, count) if is_whole and not rest else devices

    def declare_batch(
        self, size: int | None, accumulation: int, devices: int, model: nn.Module
    ) -> None:
        """Declares the batch settings, with which each worker acts as one device under DDP.

        `size` is the batch size on each of the Trainer's `devices`, and `accumulation` the number
        of batches that each device processes per optimizer step. Without a `size`, the batches of
        the sampler determine the global batch.
        """
        # Until `convoy new` has chosen the data shards, its draft has one for each worker.
        workers = max(devices, self.script.training["data_shards"])
        need("training.data_shards", workers)
        job_devices = self.job_devices(size, accumulation, devices)
        if job_devices > 1 and self.script.trainer_call:
            self.script.refuse_all(
                "world_size",
                f"the job trains like {job_devices} devices, but the world size is 1 before the "
                "training call, which affects a learning rate or a warm-up that is derived from it "
                "in",
                self.script.trainer_call.world_size_lines,
                f"replace the world size there with {job_devices}, or with an argument",
            )
        batches_per_shard = self.batches_per_shard(size, accumulation)
        if size is None:
            self.declare("training.data_shards", job_devices * accumulation // batches_per_shard)
            return
        need("training.global_batch", size * accumulation * workers)
        global_batch = size * accumulation * job_devices
        self.declare("training.global_batch", global_batch)
        if job_devices > devices:
            own_batch = size * accumulation * devices
            self.script.notes.append(
                f"each worker gets the Trainer's batch of {size}, as under DDP, so a step has "
                f"{global_batch} samples instead of {own_batch}. To split the batch instead, pass "
                f"--set training.global_batch={own_batch} to `convoy new`"
            )
        actual_size = self.shard_size() / batches_per_shard
        if actual_size == size:
            return
        effect = "affects BatchNorm, and" if has_batch_norm(model) else "matters only for"
        whole_batch = size * batches_per_shard * self.script.training["data_shards"]
        self.refuse_key(
            "training.global_batch",
            f"the model gets {actual_size:g} samples at a time instead of the Trainer's {size}. "
            f"This {effect} a loss that compares samples or sums over them",
            f"to keep the Trainer's batch, set training.global_batch = {whole_batch}, or write the "
            "spec again with `convoy new`",
        )

    def shard_size(self) -> float:
        return self.script.training["global_batch"] / self.script.training["data_shards"]

    def declare_length(
        self, steps: int, steps_per_pass: int, evaluate_every_steps: int | None
    ) -> None:
        """Declares the length in epochs if possible, or else in steps. A *pass* is one of the
        Trainer's epochs, that is, one pass over the training data. Convoy evaluates exactly once
        per epoch, so any other interval needs `training.steps`.
        """
        evaluates_once_per_pass = evaluate_every_steps in (None, steps_per_pass)
        has_whole_epochs = steps % steps_per_pass == 0 and evaluates_once_per_pass
        counts_steps = "steps" in self.script.training or self.script.epoch_samples
        if has_whole_epochs and not counts_steps:
            self.declare("training.epochs", steps // steps_per_pass)
            return
        self.declare("training.steps", steps)
        self.declare("training.evaluate_every_steps", evaluate_every_steps or steps_per_pass)

    def leave_length_open(self, steps_per_pass: int, evaluate_every_steps: int | None) -> None:
        """For a Trainer without a limit. Any length suits it, so `convoy new` asks the user."""
        training = self.script.training
        steps = training.get("steps") or training["epochs"] * steps_per_pass
        self.declare_length(steps, steps_per_pass, evaluate_every_steps)
        withdraw("training.epochs")
        withdraw("training.steps")
        if "steps" not in training:
            withdraw("training.evaluate_every_steps")

    def declare_ranking(self, metric: str, is_highest_best: bool) -> None:
        """Declares the metric that selects the best epoch."""
        size = len(metric.encode())
        if size > MAX_NAME_BYTES:
            raise ScriptError(
                f"the name of the metric that selects the best epoch has {size} bytes, but at most "
                f"{MAX_NAME_BYTES} are supported: {metric!r}",
                hint="shorten it, both where the script reports it and where it monitors it",
                code=Code.INVALID_VALUE,
            )
        self.declare("training.best_by", metric)
        if metric not in STANDARD_METRICS:
            self.declare("training.best_is", "highest" if is_highest_best else "lowest")


def sampler_of(loader: Any) -> Any:
    """The loader's sampler. A plain BatchSampler is unwrapped, since Convoy forms the batches."""
    if type(loader.batch_sampler) is data.BatchSampler:
        return loader.batch_sampler.sampler
    return loader.batch_sampler


def batch_count(loader: Any) -> int | None:
    """The number of batches, or None if the sampler has no length."""
    try:
        return len(loader)
    except TypeError:
        return None


def batches_per_device(loader: Any, batches: float, devices: float) -> int:
    """Divides the loader's `batches` among devices, as a DistributedSampler would."""
    drops_last = getattr(loader.batch_sampler, "drop_last", False)
    return max(math.floor(batches / devices) if drops_last else math.ceil(batches / devices), 1)


def class_names(objects: list[Any]) -> list[str]:
    return list(dict.fromkeys(type(entry).__name__ for entry in objects))

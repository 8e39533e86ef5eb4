"""Translates the *recipe* of a Lightning or Hugging Face Trainer (its batch size, training length
and similar settings) into job spec keys, and warns where an existing spec differs.

A *data shard* is one of the micro-batches into which Convoy splits each step's global batch.
"""

import json
import math
from typing import Any

from torch import nn
from torch.utils import data

from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.needed_keys import need
from convoy_worker.script.script import Script
from convoy_worker.training.logged_values import MAX_NAME_BYTES

# BatchNorm needs two samples. Must match `common/src/partition.rs`.
MIN_SHARD_SAMPLES = 2
# The values that these keys have if the spec does not set them.
DEFAULTS = {"training.drop_last": False, "training.best_is": "highest"}
# The spec values that mean that an optional setting is off.
OFF_VALUES = (None, "pytorch", "f32")
# Convoy already knows whether higher or lower is better for these metrics.
STANDARD_METRICS = ("loss", "accuracy")
# A fork with other batches changes these on purpose.
KEYS_OF_BATCH_CHANGE = ("training.global_batch", "training.steps", "training.evaluate_every_steps")


class Recipe:
    """Declares the settings of a Trainer as keys of the spec. This never changes the running
    job, which follows its spec: it only records a key with `need`, for `convoy new` to write into
    the spec that it generates, and adds warnings.
    """

    def __init__(self, script: Script) -> None:
        self.script = script
        self.tables = {"python": script.python, "training": script.training}
        self.accumulates_in_shards = script.runs_trainer_loop

    def declare(self, key: str, value: object) -> None:
        """Declares that the Trainer implies `key = value`. `convoy new` writes this into the spec.
        If an existing spec has a different value, that takes precedence, with a warning.
        """
        need(key, value)
        if self.script.batch_changes.all and key in KEYS_OF_BATCH_CHANGE:
            return
        table, name = key.split(".")
        given = self.tables[table].get(name, DEFAULTS.get(key))
        if given != value:
            spec_state = "does not set this key" if given is None else f"has {json.dumps(given)}"
            self.script.warn(
                Code.CHANGED_TRAINING,
                f"the script's Trainer implies {key} = {json.dumps(value)}, but the spec "
                f"{spec_state}. The spec takes precedence",
                "change it to match the Trainer",
            )

    def declare_optional(self, key: str, value: object | None) -> None:
        """None means that the Trainer has this setting turned off."""
        if value is not None:
            self.declare(key, value)
            return
        table, name = key.split(".")
        given = self.tables[table].get(name)
        if given not in OFF_VALUES:
            self.script.warn(
                Code.CHANGED_TRAINING,
                f"the spec sets {key} = {json.dumps(given)}, which the script's Trainer does not "
                "use",
                "remove the key to match it",
            )

    def declare_drop_last(self, drops_last: bool, size: int | None) -> None:
        """A batch `size` of 1 also needs `drop_last`. Without it, Convoy spreads an epoch's samples
        evenly over all shards, and requires MIN_SHARD_SAMPLES in each. That does not apply if the
        Trainer's own loop runs.
        """
        has_single_samples = size == 1 and not self.accumulates_in_shards
        needs_key = drops_last or has_single_samples
        self.declare_optional("training.drop_last", True if needs_key else None)

    def declare_batch(
        self, size: int, accumulation: int, devices: int, model: nn.Module, may_split: bool
    ) -> None:
        """Declares the batch settings. Each of the Trainer's batches in a step becomes one data
        shard, or is split into several if the job needs more shards for its workers. If the
        Trainer's own loop runs, a shard has a part of each accumulated batch instead; see
        `batches.collate_in_batches`.

        `size` is the batch size on each of the Trainer's `devices`, and `accumulation` the number
        of batches that each device processes per optimizer step. `may_split` is False for a custom
        batch sampler, whose batches must stay whole.
        """
        batches_per_shard = accumulation if self.accumulates_in_shards else 1
        global_batch = size * accumulation * devices
        # The number of shards with which no batch is split.
        whole_shards = accumulation * devices // batches_per_shard
        # The requested number of shards. If the spec has none, it is `elastic.max_workers`.
        shards = self.script.training["data_shards"]
        divisors = [1]
        if may_split:
            max_parts = max(size // MIN_SHARD_SAMPLES, 1)
            divisors = [parts for parts in range(1, max_parts + 1) if size % parts == 0]
        # Choose the fewest equal parts per batch that give at least the requested number of shards,
        # or else as many as possible.
        sufficient = [parts for parts in divisors if parts * whole_shards >= shards]
        parts = sufficient[0] if sufficient else divisors[-1]
        # Not `declare`: a different number needs a warning only if it changes the shard size
        # (below).
        need("training.data_shards", parts * whole_shards)
        self.declare("training.global_batch", global_batch)
        if has_batch_norm(model) and accumulation > batches_per_shard:
            self.script.warn(
                Code.CHANGED_TRAINING,
                f"BatchNorm's running statistics are updated once per step, not {accumulation} "
                "times as in the Trainer",
                "in a short job, raise its momentum",
            )
        actual_size = self.shard_size() / batches_per_shard
        if actual_size == size:
            return
        effect = "affects BatchNorm, and" if has_batch_norm(model) else "matters only for"
        cure = f"to keep the Trainer's batch, set training.data_shards = {whole_shards}"
        if self.script.training["global_batch"] == global_batch:
            cure += ", as `convoy new --workers 1` does"
        else:
            cure += f" with a global batch of {global_batch}"
        self.script.warn(
            Code.CHANGED_TRAINING,
            f"the model gets {actual_size:g} samples at a time instead of the Trainer's {size}. "
            f"This {effect} a loss that compares samples or sums over them",
            cure,
            f"or set training.global_batch = {size * batches_per_shard * shards}, which is like "
            "running the Trainer on more devices",
        )

    def shard_size(self) -> float:
        return self.script.training["global_batch"] / self.script.training["data_shards"]

    def check_validation_batch(self, size: int | None) -> None:
        if size and size < self.shard_size():
            self.script.warn(
                Code.BATCH_SIZE,
                f"validation batches have up to {self.shard_size():g} samples instead of the "
                f"Trainer's {size}, because Convoy uses the size of a data shard",
                "check that no metric depends on batch size or padding",
            )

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

    def declare_ranking(self, metric: str, is_highest_best: bool) -> None:
        """Declares the metric that selects the best epoch."""
        size = len(metric.encode())
        if size > MAX_NAME_BYTES and self.script.edition > 1:
            raise ScriptError(
                f"the name of the metric that selects the best epoch has {size} bytes, but at most "
                f"{MAX_NAME_BYTES} are supported: {metric!r}",
                hint="shorten it, both where the script reports it and where it monitors it",
                code=Code.INVALID_VALUE,
            )
        self.declare("training.best_by", metric)
        if metric not in STANDARD_METRICS:
            self.declare("training.best_is", "highest" if is_highest_best else "lowest")


def has_batch_norm(model: nn.Module) -> bool:
    return any(isinstance(module, nn.modules.batchnorm._BatchNorm) for module in model.modules())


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


def class_names(objects: list[Any]) -> list[str]:
    return list(dict.fromkeys(type(entry).__name__ for entry in objects))


def drops_short_step(script: Script, loader: Any, steps_per_pass: int) -> bool:
    """Whether the "loss" form has one step fewer than the Trainer's `steps_per_pass`, for a loader
    that keeps its short batch. That form spreads the samples of a pass evenly over its steps, which
    it can't with a sampler, or if its data shards would get too small.
    """
    samples = batch_count(sampler_of(loader)) or len(loader.dataset)
    global_batch = script.training["global_batch"]
    # With another batch, the spec asks for other steps anyway.
    if math.ceil(samples / global_batch) != steps_per_pass or samples % global_batch == 0:
        return False
    min_samples = steps_per_pass * script.training["data_shards"] * MIN_SHARD_SAMPLES
    return script.has_sampler or samples < min_samples

"""Cuts a data shard into the batches that a Trainer accumulates in one step.

A *pass* is one of the Trainer's epochs. Its last step may be short, and then has fewer batches.
"""

from collections.abc import Callable
from typing import Any

from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.script.script import Script

Collate = Callable[[list[Any]], Any]


def collate_in_batches(script: Script, collate: Collate, accumulation: int) -> Collate:
    """Returns the script function `collate`, whose result is a list of batches.

    All ranks get the same number of batches in a step, unless one has fewer samples than that.
    """
    if shard_size(script) < accumulation:
        # The Trainer would divide the sum of fewer losses by `accumulation`.
        raise ScriptError(
            f"the Trainer accumulates {accumulation} batches in a step, but a data shard has only "
            f"{shard_size(script)} samples",
            hint="lower training.data_shards or the Trainer's accumulation, or raise "
            "training.global_batch",
            code=Code.BATCH_SIZE,
        )

    def collate_shard(samples: list[Any]) -> list[Any]:
        if script.training["data_shards"] == 1:
            starts = batch_starts(script, accumulation, len(samples))
        else:
            # Spread the samples evenly, since a part of the Trainer's short batch may be empty.
            is_last = len(samples) in script.last_shard_sizes
            count = last_step_batches(script, accumulation) if is_last else accumulation
            count = min(count, len(samples))
            starts = [len(samples) * index // count for index in range(count)]
        ends = [*starts[1:], len(samples)]
        return [collate(samples[start:end]) for start, end in zip(starts, ends, strict=True)]

    # A batch sampler's batches may differ in size, and must stay whole.
    return collate_shard if accumulation > 1 else lambda samples: [collate(samples)]


def batches_per_pass(script: Script, accumulation: int) -> int:
    """The length that the Trainer's loader has on each rank."""
    return (script.steps_per_pass - 1) * accumulation + last_step_batches(script, accumulation)


def last_step_batches(script: Script, accumulation: int) -> int:
    return len(batch_starts(script, accumulation, max(script.last_shard_sizes)))


def batch_starts(script: Script, accumulation: int, samples: int) -> list[int]:
    """Where the batches of a full shard start, as far as a shard of `samples` reaches."""
    starts = [shard_size(script) * index // accumulation for index in range(accumulation)]
    return [start for start in starts if start < samples]


def shard_size(script: Script) -> int:
    return int(script.training["global_batch"] // script.training["data_shards"])

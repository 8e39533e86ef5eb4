"""Cuts a data shard into the batches that a Trainer accumulates in one step.

A *pass* is one of the Trainer's epochs. Its last step may be short, and then has fewer batches.
"""

import math
from collections.abc import Callable
from typing import Any

from convoy_worker.script.script import Script

Collate = Callable[[list[Any]], Any]


def collate_in_batches(script: Script, collate: Collate, accumulation: int) -> Collate:
    """Returns the script function `collate`, whose result is a list of batches.

    All ranks get the same number of batches in a step, unless one has fewer samples than that.
    """

    def collate_shard(samples: list[Any]) -> list[Any]:
        if script.training["data_shards"] == 1:
            starts = list(range(0, len(samples), batch_size(script, accumulation)))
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
    count = math.ceil(max(script.last_shard_sizes) / batch_size(script, accumulation))
    return min(count, accumulation)


def batch_size(script: Script, accumulation: int) -> int:
    shard_size = script.training["global_batch"] / script.training["data_shards"]
    return math.ceil(shard_size / accumulation)

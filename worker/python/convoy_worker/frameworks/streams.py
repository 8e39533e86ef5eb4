"""Replaces a Trainer's streaming loader by an ordinary one with the same batches and the same
length, from which the adapters read the settings as usual. That loader is never iterated.

A pipeline's epoch need not be one pass over its files. The spec then counts in steps, and
`Script.epoch_samples` tells the Trainer where its epochs end.
"""

import math
from typing import Any, NamedTuple

from torch.utils.data import DataLoader

from convoy_worker.data.pipelines.pipeline import Batching, Unsupported
from convoy_worker.data.pipelines.stream import Stream
from convoy_worker.frameworks.recipe import batch_count
from convoy_worker.process.errors import ScriptError
from convoy_worker.script.script import Script


class Limits(NamedTuple):
    """The settings of a Trainer that decide on its epochs."""

    devices: int
    accumulation: int
    # Not positive if there is no such limit.
    max_steps: int
    # The batches of an epoch on each device: a number, or a float for a share.
    batches: float = 1.0


def training_loader(script: Script, data: Any, limits: Limits) -> "DataLoader[Any]":
    stream = Stream(script, data, is_training=True, devices=limits.devices)
    stream.install()
    batching = batching_of(stream)
    samples_per_batch = batching.size * limits.devices
    own_batches = stream.epoch_samples / samples_per_batch
    if own_batches < math.inf:
        own_batches = math.floor(own_batches) if batching.drops_last else math.ceil(own_batches)
    batches = limited(min(own_batches, batch_count(data) or math.inf), limits)
    has_short_step = batches % limits.accumulation != 0
    is_whole = batches == own_batches and not (batching.drops_last and has_short_step)
    if stream.is_one_pass() and is_whole:
        return stand_in(stream, batching, batching.drops_last)
    steps = math.ceil(batches / limits.accumulation)
    if has_short_step:
        script.notes.append("the last step of each epoch gets as many batches as the others")
    stream.epoch_samples = script.epoch_samples = steps * limits.accumulation * samples_per_batch
    return stand_in(stream, batching, drops_last=True)


def limited(batches: float, limits: Limits) -> int:
    if isinstance(limits.batches, int):
        batches = min(batches, limits.batches)
    else:
        batches *= limits.batches
    if batches == math.inf and limits.max_steps > 0:
        batches = limits.max_steps * limits.accumulation
    if not 1 <= batches < math.inf:
        problem = "never end" if batches == math.inf else "have no batches"
        raise ScriptError(
            f"the epochs of the training pipeline {problem}",
            hint=[
                "choose their length with with_epoch(), or set the Trainer's max_steps",
                "for a module without a Trainer, set training.steps",
            ],
        )
    return int(batches)


def batching_of(stream: Stream) -> Batching:
    if stream.pipeline.batching is None:
        raise Unsupported(
            f"the {stream.split} data has no stage or loader that forms batches",
            hint="let it yield single samples, and give it to a DataLoader with a batch_size",
        )
    return stream.pipeline.batching


def stand_in(stream: Stream, batching: Batching, drops_last: bool) -> "DataLoader[Any]":
    return DataLoader(
        stream,
        batching.size,
        shuffle=stream.is_training,
        collate_fn=batching.collate,
        drop_last=drops_last,
    )

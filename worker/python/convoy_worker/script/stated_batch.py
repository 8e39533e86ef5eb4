"""Finds the batch size that a script states in its own code, so that `convoy new` can use it for
`training.global_batch`.
"""

import argparse
import inspect
import re
import types

from convoy_worker.script.script import Script

# A larger value is assumed not to be a batch size.
MAX_STATED = 2**16
USES_DDP = re.compile(
    rb"DistributedSampler|DistributedDataParallel|init_process_group|strategy *= *.ddp"
)
TRAINING_FUNCTIONS = (
    "dataset",
    "collate",
    "sampler",
    "optimizer",
    "loss",
    "model",
    "step",
    "setup",
)


def stated_batch(script: Script, data_shards: int) -> int | None:
    """The global batch size implied by the script, or None if it states no batch size."""
    if global_batch := stated_value(script, "global_batch"):
        return global_batch
    size = stated_loader_batch(script)
    if size is None:
        return None
    # With DDP, that is the size per process, and each process corresponds to one data shard.
    return size * data_shards if USES_DDP.search(script.path.read_bytes()) else size


def stated_loader_batch(script: Script) -> int | None:
    """The batch size of one process."""
    return script.loader_batch_size or stated_value(script, "batch_size")


def stated_value(script: Script, key: str) -> int | None:
    """Finds `key` as a function parameter, a global variable, or an option in a global namespace
    such as argparse's result.
    """
    candidates: list[object] = []
    for name in TRAINING_FUNCTIONS:
        if name not in script.functions:
            continue
        if argument := inspect.signature(script.functions[name]).parameters.get(key):
            candidates.append(script.parameters.get(key, argument.default))
    candidates += [value for name, value in vars(script.module).items() if name.lower() == key]
    candidates += [
        vars(value).get(key)
        for value in vars(script.module).values()
        if isinstance(value, argparse.Namespace | types.SimpleNamespace)
    ]
    for value in candidates:
        if type(value) is int and 0 < value <= MAX_STATED:
            return value
    return None

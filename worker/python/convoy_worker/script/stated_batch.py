"""Finds the batch size, the number of epochs, the patience and the seed that a script states in its
own code, so that `convoy new` can write them into the spec. Where a script leaves doubt, that
command asks.
"""

import argparse
import ast
import inspect
import os
import types

import torch

from convoy_worker.process.needed_keys import need
from convoy_worker.script.call_graph import CallGraph, name_of
from convoy_worker.script.script import Script

# A larger value is assumed not to be a batch size.
MAX_STATED = 2**16
# The largest seed that Lightning accepts. Convoy's own seed of the import has 64 bits.
MAX_SCRIPT_SEED = 2**32 - 1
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
BATCH_NAMES = ("batch_size", "train_batch_size", "per_device_train_batch_size")
ACCUMULATION_NAMES = (
    "gradient_accumulation_steps",
    "accumulation_steps",
    "grad_accum_steps",
    "grad_accum",
    "accum_steps",
    "accum_iter",
    "accumulate_grad_batches",
)
EPOCH_NAMES = ("epochs", "num_epochs", "n_epochs", "max_epochs", "num_train_epochs")
STEP_LIMIT_NAMES = ("max_steps", "max_train_steps", "train_steps", "max_iters", "max_iter")
PATIENCE_NAMES = ("patience", "early_stopping_patience", "early_stop_patience", "es_patience")


def stated_batch(script: Script, data_shards: int) -> int | None:
    """The global batch size implied by the script, or None if it states no batch size."""
    if global_batch := only_count(stated_values(script, ("global_batch",))):
        return global_batch
    size = stated_loader_batch(script)
    # Only a script in the "step" form can accumulate by itself.
    accumulates = script.form == "loss" and states_accumulation(script)
    if size is None or accumulates:
        return None
    # Each data shard gets the whole batch, as each process does under DDP.
    return size * data_shards


def states_accumulation(script: Script) -> bool:
    return bool(stated_values(script, ACCUMULATION_NAMES) - {1})


def declare_stated_batch(script: Script, data_shards: int, is_needed_early: bool) -> None:
    """`is_needed_early` has `convoy new` use the batch for all of its check."""
    stated = stated_batch(script, data_shards)
    if stated is None:
        return
    if is_needed_early:
        need("training.global_batch", stated)
    if stated == data_shards:
        # Only data shards of equal size may have a single sample.
        need("training.drop_last", True)


def stated_loader_batch(script: Script) -> int | None:
    """The batch size of one process."""
    return script.loader_batch_size or only_count(stated_values(script, BATCH_NAMES))


def stated_epochs(script: Script) -> int | None:
    """None also if the script limits its steps, since those may be batches or updates."""
    if stated_values(script, STEP_LIMIT_NAMES):
        return None
    return only_count(stated_values(script, EPOCH_NAMES))


def stated_patience(script: Script) -> int | None:
    """The patience of the loop that Convoy replaces. A value that the script's functions read has
    another use, as for a `ReduceLROnPlateau`.
    """
    if not stated_values(script, PATIENCE_NAMES):
        return None
    functions = CallGraph(script).reached_from_names(script.functions)
    nodes = [node for function in functions for node in ast.walk(function.node)]
    used = {name_of(node).lower() for node in nodes}
    return only_count(stated_values(script, tuple(set(PATIENCE_NAMES) - used)))


def suggest_training_keys(script: Script) -> None:
    """Has `convoy new` copy what a ported script states. Call this right after its import."""
    suggest_seed()
    if epochs := stated_epochs(script):
        need("training.epochs", epochs)
    if patience := stated_patience(script):
        need("training.patience", patience)


def suggest_seed() -> None:
    """Has `convoy new` copy the argument of `seed_everything` or `torch.manual_seed`, so that runs
    with different seeds also differ under Convoy. Call this right after the script's import.
    """
    text = os.environ.get("PL_GLOBAL_SEED", "")
    seed = int(text) if text.isdecimal() else torch.initial_seed()
    if seed <= MAX_SCRIPT_SEED:
        need("training.seed", seed)


def only_count(values: set[float]) -> int | None:
    """Several values are no statement: a constant may be just the default of an option."""
    if len(values) != 1:
        return None
    (value,) = values
    return int(value) if value <= MAX_STATED and value == int(value) else None


def stated_values(script: Script, names: tuple[str, ...]) -> set[float]:
    """The positive numbers that have one of `names` as a function parameter, a global variable, or
    an option in a global namespace such as argparse's result.
    """
    members = vars(script.module)
    candidates = list(members.items())
    for value in members.values():
        if isinstance(value, argparse.Namespace | types.SimpleNamespace):
            candidates += vars(value).items()
    for function in TRAINING_FUNCTIONS:
        if function not in script.functions:
            continue
        for name, argument in inspect.signature(script.functions[function]).parameters.items():
            candidates.append((name, script.parameters.get(name, argument.default)))
    values = [value for name, value in candidates if name.lower() in names]
    return {value for value in values if type(value) in (int, float) and value > 0}

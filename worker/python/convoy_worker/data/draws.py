"""Inspects samplers and their *draws*, the items that they yield."""

import array
import math
import operator
from collections.abc import Iterable, Sequence
from typing import Any

# The dataset keys (usually indexes) of one data shard.
Keys = Sequence[Any]


def have_same_samples(first: list[Keys], second: list[Keys]) -> bool:
    """Compares only the sample indexes, since keys may differ in other parts, such as the rank."""
    return all(
        list(map(index_of, first_keys)) == list(map(index_of, second_keys))
        for first_keys, second_keys in zip(first, second, strict=False)
    )


def assumed_batch_size(sampler: Any) -> int | None:
    """The sampler's `batch_size`, or `p * k` for a sampler of p classes with k images each."""
    for names in (["batch_size"], ["p", "k"], ["P", "K"]):
        factors: list[Any] = [getattr(sampler, name, None) for name in names]
        if all(type(factor) is int and factor > 0 for factor in factors):
            return math.prod(factors)
    return None


def set_epoch(sampler: Any, epoch: int) -> None:
    """Also reaches the sampler inside a batch sampler."""
    if hasattr(sampler, "set_epoch"):
        sampler.set_epoch(epoch)
    elif hasattr(sampler, "sampler"):
        set_epoch(sampler.sampler, epoch)


def length_of(sampler: Any) -> int | None:
    try:
        return len(sampler)
    except (TypeError, NotImplementedError, OverflowError):
        return None


def is_batch(draw: Any) -> bool:
    """Whether `draw` is a whole batch. A tuple is a single key, for example into two datasets."""
    return isinstance(draw, list) or getattr(draw, "ndim", 0) > 0


def compact(keys: Iterable[Any]) -> Keys:
    """Stores the keys in an array if they are all non-negative integers, and else in a list."""
    keys = list(keys)
    try:
        return array.array("Q", map(operator.index, keys))
    except (TypeError, OverflowError):
        return keys


def index_of(key: Any) -> int:
    """The sample index under which reports list `key`: its first non-negative integer, or 0."""
    parts = key if isinstance(key, tuple) else [key]
    return next((int(part) for part in parts if hasattr(part, "__index__") and part >= 0), 0)

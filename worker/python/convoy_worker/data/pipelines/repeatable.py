"""Prepares a validation pipeline of `webdataset` that a Trainer's own loop reads with the library.

The library seeds its shuffles by the clock, and divides the shards among the ranks of
`torch.distributed`, of which a script for one device knows nothing.
"""

import copy
import functools
import random
import sys
from collections.abc import Callable, Iterator
from typing import Any

from torch.utils.data import DataLoader

from convoy_worker.data.pipelines.web_dataset import (
    NODE_SPLITTERS,
    arguments_of,
    is_instance,
    is_pipeline,
    is_resampled,
    is_shuffle,
    library_name,
)

# The library's default.
BUFFER_SIZE = 1000


def with_fixed_order(
    data: Any, by_rank: bool = False, adjust_loader: Callable[[Any], Any] = copy.copy
) -> Any:
    """A copy that yields the same in each pass, and on each rank unless `by_rank`. Any other data
    is returned as it is. `adjust_loader` copies a DataLoader.
    """
    convert = functools.partial(with_fixed_order, by_rank=by_rank, adjust_loader=adjust_loader)
    if is_resampled(data) or (is_instance(data, "SimpleShardList") and data.seed is not None):
        return sys.modules["webdataset"].SimpleShardList(data.urls, seed=0)
    if issubclass(type(data), DataLoader) and is_pipeline(data.dataset):
        loader = adjust_loader(data)
        # DataLoader forbids assigning to this attribute.
        vars(loader)["dataset"] = convert(data.dataset)
        return loader
    if not is_pipeline(data):
        return data
    result = copy.copy(data)
    if not hasattr(data, "pipeline"):
        result.datasets = list(map(convert, data.datasets))
        return result
    first, *stages = data.pipeline
    result.pipeline = [convert(first)]
    for stage in stages:
        if is_shuffle(stage):
            size = arguments_of(stage).get("bufsize", getattr(stage, "bufsize", BUFFER_SIZE))
            result.pipeline.append(functools.partial(shuffle, size=size))
        elif by_rank or library_name(stage) not in NODE_SPLITTERS:
            result.pipeline.append(stage)
    return result


def shuffle(items: Iterator[Any], size: int) -> Any:
    return sys.modules["webdataset"].shuffle(size, rng=random.Random(0))(items)

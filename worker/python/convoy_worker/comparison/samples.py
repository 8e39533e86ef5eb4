"""Examines a training dataset, and compares the port's samples with the original's."""

import math
import re
import statistics
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor
from torch.utils._pytree import tree_flatten, tree_leaves

from convoy_worker.comparison.findings import Finding, contrast, different, same, unknown
from convoy_worker.comparison.recording import DatasetSummary, LoaderSummary, Transform
from convoy_worker.data.samples import innermost
from convoy_worker.script.seeding import Seeder

# Enough for the test below, and loaded in about a second.
EXAMINED_SAMPLES = 64
# A longer first dimension is not taken for colour channels.
MAX_CHANNELS = 4
# A paired t-test, which equal distributions fail once in 200,000 times.
MAX_STANDARD_ERRORS = 5
# A shuffle of fewer samples may be ascending by chance.
MIN_SHUFFLED = 8
# These only change a type, and have other names in each version of torchvision's transforms.
CONVERSIONS = re.compile("ToTensor|ToImage|ToPureTensor|ToDtype|ConvertImageDtype|ToPILImage")


def load_sample(dataset: Any, index: Any, draw: int = 0) -> Any:
    """Gives equal code equal random numbers."""
    Seeder(0).seed("sample", str(index), draw)
    return dataset[index]


def examine(dataset: Any) -> DatasetSummary:
    """Loads each of some samples twice, which shows how much the augmentation varies them."""
    values = defaultdict(list)
    count = min(EXAMINED_SAMPLES, len(dataset))
    for index in (number * len(dataset) // count for number in range(count)):
        first, second = (arrays(load_sample(dataset, index, draw)) for draw in (0, 1))
        for number, (array, again) in enumerate(zip(first, second, strict=False), start=1):
            for name, value in measure(array, again):
                values[f"the {name} of item {number} of a sample"].append(value)
    source, _ = innermost(dataset, 0)
    transform = getattr(source, "transform", None) or getattr(source, "transforms", None)
    return DatasetSummary(len(dataset), dict(values), list(describe_transforms(transform)))


def arrays(sample: Any) -> list[Tensor]:
    """The numbers of a sample. Texts and other objects are left out."""
    found = []
    for leaf in tree_leaves(sample):
        if isinstance(leaf, Tensor | int | float):
            found.append(torch.as_tensor(leaf).as_subclass(Tensor))
        elif hasattr(leaf, "__array_interface__"):
            import numpy

            if (array := numpy.array(leaf)).dtype.kind in "biuf":
                found.append(torch.from_numpy(array))
    return found


def measure(array: Tensor, again: Tensor) -> Iterator[tuple[str, float]]:
    values = array.double()
    yield "size", values.numel()
    if not values.numel():
        return
    yield "mean", float(values.mean())
    yield "standard deviation", float(values.std(correction=0))
    if values.ndim == 3 and len(values) <= MAX_CHANNELS:
        for channel, plane in enumerate(values):
            yield f"mean in channel {channel}", float(plane.mean())
    has_same_shape = array.shape == again.shape
    yield "random variation", float((values - again).abs().mean()) if has_same_shape else 1.0


def describe_transforms(transform: Any) -> Iterator[Transform]:
    kind = type(transform)
    inner = getattr(transform, "transforms", None)
    if kind.__name__ == "Compose":
        for each in transform.transforms:
            yield from describe_transforms(each)
    elif type(inner).__name__ == "Compose":
        # A preset, such as those of torchvision's scripts.
        yield from describe_transforms(inner)
    elif transform is not None and not CONVERSIONS.search(kind.__name__):
        # An object without a description shows its address.
        description = re.sub(r"<[^<>]* at 0x\w+>", "...", repr(transform))
        yield Transform(kind.__module__, kind.__name__, " ".join(description.split()))


def have_same_form(sample: Any, other: Any) -> bool:
    """Whether code that takes the one would take the other."""

    def form(value: Any) -> object:
        leaves, structure = tree_flatten(value)
        types = [(array.dtype, array.ndim) for array in arrays(value)]
        return structure, len(leaves), types

    return form(sample) == form(other)


def compare_data(original: DatasetSummary, port: DatasetSummary, has_same_form: bool) -> Finding:
    if original.samples != port.samples:
        text = contrast("the number of samples is", original.samples, port.samples)
        return different("samples", text, "return the original's training set from dataset()")
    if original.statistics == port.statistics:
        return same("samples", f"{port.samples:,} samples; those examined are equal")
    hint = "give dataset() the original's transforms, in the same order"
    if not has_same_form:
        return unknown("samples", "they have other types, so only the model's input is compared")
    if difference := transform_difference(original, port):
        return different("samples", difference, hint)
    for name, values in original.statistics.items():
        others = port.statistics.get(name, [])
        if len(others) == len(values) and differ_in_mean(values, others):
            means = [f"{statistics.fmean(both):.4g}" for both in (values, others)]
            return different("samples", contrast(f"on average, {name} is", *means), hint)
    return unknown("samples", "with equal seeds they have other values, but the same statistics")


def transform_difference(original: DatasetSummary, port: DatasetSummary) -> str | None:
    """Descriptions are comparable only if they come from the same module."""
    names = [[name for _, name, _ in data.transforms] for data in (original, port)]
    if not all(names):
        return None
    if names[0] != names[1]:
        return contrast("the transforms are", *(f"[{', '.join(both)}]" for both in names))
    for (module, _, text), (port_module, _, port_text) in zip(
        original.transforms, port.transforms, strict=True
    ):
        if module == port_module and text != port_text:
            return contrast("a transform is", text, port_text)
    return None


def differ_in_mean(values: list[float], others: list[float]) -> bool:
    gaps = [other - value for value, other in zip(values, others, strict=True)]
    if len(gaps) < 2 or not all(map(math.isfinite, gaps)):
        return False
    standard_error = statistics.stdev(gaps) / math.sqrt(len(gaps))
    rounding = 1e-3 * statistics.fmean(map(abs, values)) + 1e-6
    return abs(statistics.fmean(gaps)) > MAX_STANDARD_ERRORS * standard_error + rounding


def compare_order(loaders: list[LoaderSummary], has_sampler: bool) -> Finding:
    """`loaders` has that of each of the original's processes."""
    name, first_indexes, _ = loaders[0]
    if has_sampler:
        return unknown("order", f"the port's sampler() is not compared with a {name}")
    indexes = [str(index) for loader in loaders for index in loader.indexes]
    # A DistributedSampler repeats a few samples to give all processes equally many.
    if len(indexes) - len(set(indexes)) >= len(loaders):
        text = f"the original's {name} repeats samples within an epoch, but the port shuffles"
    elif len(first_indexes) >= MIN_SHUFFLED and is_ascending(first_indexes):
        text = f"the original's {name} keeps the samples' order, but the port shuffles"
    else:
        return same("order", "both shuffle each epoch")
    return different("order", text, "define sampler(dataset), and set python.sampler = true")


def is_ascending(indexes: list[Any]) -> bool:
    return all(isinstance(index, int) for index in indexes) and indexes == sorted(indexes)

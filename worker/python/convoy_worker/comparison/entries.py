"""Lists the parameters and buffers of a program, and pairs the port's with the original's."""

import itertools
import math
import re
import sys
from collections import defaultdict
from collections.abc import Iterable
from types import FrameType

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from convoy_worker.comparison.findings import Finding, contrast, different, same
from convoy_worker.comparison.instruments import instances, on_host
from convoy_worker.comparison.recording import NamedTensor, Round
from convoy_worker.process.errors import list_names
from convoy_worker.state.optimization import parameters_of

# The attributes in which DDP and `torch.compile` keep a model.
WRAPPER_ATTRIBUTES = ("module", "_orig_mod")
# Random values whose means or deviations differ by more standard errors come from other rules.
MAX_STANDARD_ERRORS = 6
# Fewer values say little about their distribution.
MIN_RANDOM_VALUES = 16
# The buffers that BatchNorm and spectral normalisation change in the forward pass.
STATISTICS = re.compile(r"running_mean|running_var|.*_[uv]")


def find_models() -> list[tuple[str, nn.Module]]:
    """All outermost modules of this process, named by the variables of the calling frames."""
    modules = [module for module in instances(nn.Module) if "_modules" in vars(module)]
    inner = {id(child) for module in modules for child in module.children()}
    outermost = {id(module): module for module in modules if id(module) not in inner}
    frames: list[FrameType] = []
    frame: FrameType | None = sys._getframe()
    while frame:
        frames.append(frame)
        frame = frame.f_back
    models = []
    for frame in reversed(frames):
        for name, value in frame.f_locals.items():
            if id(value) in outermost:
                models.append((name, outermost.pop(id(value))))
    return models + [(type(module).__name__, module) for module in outermost.values()]


def list_entries(
    models: Iterable[tuple[str, nn.Module]], optimizers: list[Optimizer]
) -> list[NamedTensor]:
    """The values are the program's own tensors."""
    trained = {id(weight): weight for found in optimizers for weight in parameters_of(found)}
    entries: dict[int, NamedTensor] = {}
    for model_name, model in models:
        for path, layer in model.named_modules(prefix=model_name.removesuffix(".")):
            parts = [part for part in path.split(".") if part and part not in WRAPPER_ATTRIBUTES]
            parameters = dict(layer.named_parameters(recurse=False))
            has_trained = any(id(weight) in trained for weight in parameters.values())
            for name, value in itertools.chain(
                parameters.items(), layer.named_buffers(recurse=False)
            ):
                is_trained = id(value) in trained if name in parameters else has_trained
                if value.is_floating_point():
                    entries.setdefault(
                        id(value), NamedTensor(".".join([*parts, name]), value, is_trained)
                    )
    for key, weight in trained.items():
        entries.setdefault(key, NamedTensor("a tensor of an optimizer", weight, is_trained=True))
    return list(entries.values())


def pair(original: list[NamedTensor], port: list[NamedTensor]) -> dict[int, Tensor]:
    """The port's tensors, by the index of their original. Of those with one shape, the pairs that
    agree in being trained and in most of their names come first, and then the earlier ones.
    """
    indexes_by_shape = defaultdict(list)
    for index, entry in enumerate(original):
        indexes_by_shape[entry.value.shape].append(index)
    candidates = []
    for entry in port:
        for index in indexes_by_shape[entry.value.shape]:
            has_same_role = entry.is_trained == original[index].is_trained
            if (length := common_ending(entry.name, original[index].name)) or entry.is_trained:
                candidates.append(((has_same_role, length), index, entry.value))
    candidates.sort(key=lambda candidate: candidate[0], reverse=True)
    pairs: dict[int, Tensor] = {}
    paired_ids = set()
    for _, index, value in candidates:
        if index not in pairs and id(value) not in paired_ids:
            pairs[index] = value
            paired_ids.add(id(value))
    return pairs


def common_ending(name: str, other: str) -> int:
    """The number of parts in which two names end alike."""
    parts = zip(reversed(name.split(".")), reversed(other.split(".")), strict=False)
    return len(list(itertools.takewhile(lambda both: both[0] == both[1], parts)))


def compare_models(
    original: list[NamedTensor], port: list[NamedTensor], pairs: dict[int, Tensor]
) -> Finding:
    paired_ids = set(map(id, pairs.values()))
    lacking = [entry for index, entry in enumerate(original) if index not in pairs]
    extra = [entry for entry in port if id(entry.value) not in paired_ids]
    for owner, entries in (("original", lacking), ("port", extra)):
        names = [f"{entry.name} {list(entry.value.shape)}" for entry in entries if entry.is_trained]
        if names:
            text = f"only the {owner} has {list_names(names)}"
            return different("model", text, "build the model with the original's arguments")
    values = sum(tensor.numel() for tensor in pairs.values())
    return same("model", f"{len(pairs)} tensors with {values:,} values")


def is_statistic(entry: NamedTensor) -> bool:
    return bool(STATISTICS.fullmatch(entry.name.rpartition(".")[2]))


def running_statistics(
    original: list[NamedTensor], tensors: dict[int, Tensor]
) -> dict[int, Tensor]:
    """These are compared as the last update of a round finds them. A later call of the model, such
    as a GAN's for a preview, has no part in the training.
    """
    return {
        index: on_host(tensor)
        for index, tensor in tensors.items()
        if original[index].is_trained and is_statistic(original[index])
    }


def compare_starts(original: list[NamedTensor], pairs: dict[int, Tensor]) -> Finding:
    """Large tensors are compared by distribution, since the programs draw other random numbers."""
    for index, value in sorted(pairs.items()):
        entry = original[index]
        compare = contrast_constants if value.numel() < MIN_RANDOM_VALUES else contrast_random
        if entry.value.isfinite().all() and (text := compare(entry, value)):
            hint = "initialise the model as the original does, or load the same pretrained weights"
            return different("start", text, hint)
    return same("start", "the initial weights have the same means and standard deviations")


def contrast_constants(entry: NamedTensor, value: Tensor) -> str | None:
    """For a small buffer such as the pixels' mean, or a scalar such as a temperature."""
    if isinstance(value, nn.Parameter):
        is_constant = value.numel() == 1 and not entry.name.endswith("bias")
    else:
        is_constant = not entry.is_trained and not is_statistic(entry)
    both = [on_host(tensor).flatten().float() for tensor in (entry.value, value)]
    if not is_constant or torch.allclose(both[0], both[1], rtol=1e-4):
        return None
    texts = [" ".join(f"{number:.4g}" for number in tensor.tolist()) for tensor in both]
    return contrast(f"{entry.name} starts at", *texts)


def contrast_random(entry: NamedTensor, value: Tensor) -> str | None:
    both = [on_host(tensor).float() for tensor in (entry.value, value)]
    means = [float(tensor.mean()) for tensor in both]
    deviations = [float(tensor.std()) for tensor in both]
    tolerance = MAX_STANDARD_ERRORS * max(deviations) * math.sqrt(2 / value.numel()) + 1e-6
    if abs(means[0] - means[1]) <= tolerance and abs(deviations[0] - deviations[1]) <= tolerance:
        return None
    texts = [f"{mean:.3g} ± {spread:.3g}" for mean, spread in zip(means, deviations, strict=True)]
    return contrast(f"{entry.name} starts at", *texts)


def copied_only(original: list[NamedTensor], rounds: list[Round]) -> str | None:
    """The name of an EMA tensor that only copies a weight in these rounds, as in a warm-up."""

    def fingerprint(tensor: Tensor) -> tuple[torch.Size, float]:
        return tensor.shape, float(tensor.double().sum())

    trained = [index for index, entry in enumerate(original) if entry.is_trained]
    weights = {fingerprint(each.values_after[index]) for each in rounds for index in trained}
    for index, entry in enumerate(original):
        if entry.is_trained or is_statistic(entry):
            continue
        changed = {fingerprint(each.values_after[index]) for each in rounds}
        changed.discard(fingerprint(entry.value))
        if changed and changed <= weights:
            return entry.name
    return None

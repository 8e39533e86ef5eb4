"""Extracts what diagnostic reports show about a sample of a script's dataset: its file, image,
targets and prediction. Scripts don't declare these, so they are guessed from common conventions.
"""

import bisect
import dataclasses
import os
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

import torch
from torch import Tensor
from torch.utils.data import ConcatDataset, Subset

# Larger images are shrunk before they are passed on as lists.
MAX_IMAGE_SIDE = 160
# These masks of Hugging Face's processors mark padding, not classes.
PADDING_MASKS = ("['pixel_mask']", "['attention_mask']")
# The autograd node of the negative log-likelihood (NLL) loss, which is part of a cross-entropy.
NLL_LOSS_NODE = "NllLossBackward0"
# The search for the NLL loss ends once this many autograd nodes wait to be visited. Label smoothing
# puts a few nodes before that loss.
MAX_SEARCHED_NODES = 8
# The value of unlabelled pixels in Pascal VOC, Cityscapes and torchvision's references.
IGNORED_PIXEL = 255


class Image(NamedTuple):
    """A downscaled image with its targets. `boxes` and `mask` are empty unless they were found."""

    # Channels, height and width. `planes` holds the pixels, flattened in that order.
    shape: list[int]
    planes: list[float]
    # Left, top, right, bottom, class and 0 for each box, as in the batches of Convoy's readers.
    boxes: list[float]
    # The class of each pixel, or -1 where no mask is drawn.
    mask: list[float]


class SampleResults(NamedTuple):
    """The per-sample values of one micro-batch. Labels and predictions are empty if unknown."""

    losses: Tensor
    labels: Tensor
    predictions: Tensor

    def to_lists(self) -> tuple[list[float], list[int], list[int]]:
        return self.losses.tolist(), self.labels.tolist(), self.predictions.tolist()


def sample_results(losses: Tensor) -> SampleResults:
    """Adds labels and predictions to `losses` if they come from a cross-entropy, for which autograd
    has saved the labels and log-probabilities.
    """
    nodes: list[Any] = [losses.grad_fn]
    labels = predictions = torch.empty(0, dtype=torch.long, device="cpu")
    # Search breadth-first. If the NLL loss is found, it is `nodes[0]`.
    while nodes and len(nodes) < MAX_SEARCHED_NODES and type(nodes[0]).__name__ != NLL_LOSS_NODE:
        node = nodes.pop(0)
        nodes += [following for following, _ in getattr(node, "next_functions", ())]
    if nodes and type(nodes[0]).__name__ == NLL_LOSS_NODE:
        nll_loss = nodes[0]
        if nll_loss._saved_target.shape == losses.shape:
            labels = nll_loss._saved_target
            predictions = nll_loss._saved_self.detach().argmax(1)
    return SampleResults(losses.detach(), labels, predictions)


def named_tensors(value: Any, path: str) -> Iterator[tuple[str, Tensor]]:
    """The tensors in a batch, each with the expression that leads to it."""
    if isinstance(value, Tensor):
        yield path, value
    elif isinstance(value, Mapping | list | tuple):
        entries: Iterable[tuple[Any, Any]]
        entries = value.items() if isinstance(value, Mapping) else enumerate(value)
        for key, item in entries:
            yield from named_tensors(item, f"{path}[{key!r}]")
    elif dataclasses.is_dataclass(value):
        for field in dataclasses.fields(value):
            yield from named_tensors(getattr(value, field.name), f"{path}.{field.name}")


def find_images(batch: Any, samples: int, with_targets: bool = True) -> list[Image]:
    """One image per sample, from the first 4-d tensor of the batch, or else its 3-d tensors."""
    tensors = [
        tensor
        for path, tensor in named_tensors(batch, "")
        if tensor.numel() and not path.endswith(PADDING_MASKS)
    ]
    stacked = next(
        (tensor for tensor in tensors if tensor.ndim == 4 and len(tensor) == samples), None
    )
    single = [
        tensor
        for tensor in tensors
        if tensor.ndim == 3 and len(tensor) <= 4 and tensor.is_floating_point()
    ]
    if stacked is None and len(single) < samples:
        return []
    images = single[:samples] if stacked is None else list(stacked)
    others = [tensor for tensor in tensors if tensor is not stacked]
    targets = find_targets(batch, others, samples) if with_targets else [{}] * samples
    return [to_image(image, target) for image, target in zip(images, targets, strict=True)]


def find_targets(batch: Any, tensors: list[Tensor], samples: int) -> list[Mapping[str, Any]]:
    """Each sample's detection target, or else its row of the first batch of integer masks."""
    detections = list(detection_targets(batch))
    if len(detections) == samples:
        return detections
    for tensor in tensors:
        masks = tensor.squeeze(1) if tensor.ndim == 4 else tensor
        if masks.ndim == 3 and len(masks) == samples and not masks.is_floating_point():
            return [{"class_mask": mask} for mask in masks]
    return [{}] * samples


def detection_targets(value: Any) -> Iterator[Mapping[str, Any]]:
    """The dicts that torchvision's detectors take: `boxes` [N, 4], `labels` [N], maybe `masks`."""
    if isinstance(value, Mapping):
        boxes = value.get("boxes")
        labels = value.get("labels")
        if isinstance(boxes, Tensor) and isinstance(labels, Tensor):
            is_empty = boxes.numel() == labels.numel() == 0
            if labels.ndim == 1 and (is_empty or boxes.shape == (len(labels), 4)):
                yield value
            return
        value = list(value.values())
    if isinstance(value, list | tuple):
        for item in value:
            yield from detection_targets(item)


def to_image(image: Tensor, target: Mapping[str, Any]) -> Image:
    is_channels_last = image.shape[2] <= 4 < image.shape[0]
    planes = (image.permute(2, 0, 1) if is_channels_last else image)[:3].detach().cpu().float()
    # The integer factor by which both sides shrink. The two negations round the division up.
    factor = -(-max(planes.shape[1:]) // MAX_IMAGE_SIDE)
    small = torch.nn.functional.avg_pool2d(planes, factor, ceil_mode=True)
    boxes = shrunken_boxes(target, factor)
    mask = shrunken_mask(target, planes.shape[1:], factor)
    return Image(list(small.shape), small.flatten().tolist(), boxes, mask)


def shrunken_boxes(target: Mapping[str, Any], factor: int) -> list[float]:
    boxes = target.get("boxes")
    # torchvision's `BoundingBoxes` know their format; plain tensors are taken to be corners.
    format_name = getattr(getattr(boxes, "format", None), "name", "XYXY")
    if boxes is None or format_name != "XYXY":
        return []
    values: list[float] = []
    for edges, label in zip(boxes.tolist(), target["labels"].tolist(), strict=False):
        values += [edge / factor for edge in edges] + [float(label), 0.0]
    return values


def shrunken_mask(target: Mapping[str, Any], size: torch.Size, factor: int) -> list[float]:
    """The downscaled class of each pixel, from a class mask or from instance masks. Masks whose
    size differs from the image's are ignored.
    """
    classes = target.get("class_mask")
    instances = target.get("masks")
    if isinstance(classes, Tensor) and classes.shape == size:
        mask = classes[::factor, ::factor].cpu().float()
        # Class 0 is taken to be the background.
        return mask.masked_fill((mask == 0) | (mask == IGNORED_PIXEL), -1).flatten().tolist()
    if (
        isinstance(instances, Tensor)
        and instances.numel()
        and instances.shape == (len(target["labels"]), *size)
    ):
        is_covered = instances[:, ::factor, ::factor].cpu().float() > 0.5
        labels = target["labels"].cpu().float().view(-1, 1, 1)
        return torch.where(is_covered, labels, -1.0).amax(0).flatten().tolist()
    return []


def innermost(dataset: Any, index: int) -> tuple[Any, int]:
    """The dataset inside any Subset or ConcatDataset that has this sample, and its index there."""
    if isinstance(dataset, Subset):
        return innermost(dataset.dataset, int(dataset.indices[index]))
    if isinstance(dataset, ConcatDataset):
        part = bisect.bisect_right(dataset.cumulative_sizes, index)
        part_starts = [0, *dataset.cumulative_sizes]
        return innermost(dataset.datasets[part], index - part_starts[part])
    return dataset, index


def file_of(dataset: Any, index: int) -> str | None:
    """The sample's file, from the first list attribute of the dataset that has a path for each
    sample, like `ImageFolder.samples`.
    """
    dataset, index = innermost(dataset, index)
    for entries in getattr(dataset, "__dict__", {}).values():
        if isinstance(entries, list | tuple) and len(entries) == len(dataset):
            entry = entries[index]
            path = entry[0] if isinstance(entry, list | tuple) and entry else entry
            if isinstance(path, str | os.PathLike) and os.path.splitext(path)[1]:
                return os.fsencode(path).decode(errors="replace")
    return None

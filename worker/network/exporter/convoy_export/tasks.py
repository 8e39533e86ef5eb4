"""What a module takes, returns and learns: its contract with the trainer."""
from __future__ import annotations

import inspect
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

from .lines import is_users
from .outputs import Nested, OneLogit, ends_with_sigmoid, named_scores, rows_of
from .problems import explaining, note, refuse
from .sources import (
    Images,
)

Json = Any
# Tensors with the samples along their first dimension.
Batch = tuple[Tensor, ...]
# Two sizes of batch are tried, since data shards differ by a sample.
BATCH = 4
# Of a class that is not known.
MISSING = -100
# Each kind of input or target with its options and their defaults; `...` has to be given.
KINDS: dict[str, dict[str, Any]] = {
    "class": {}, "classes": {}, "mask": {"ignore": 255}, "instances": {"ignore": 255}, "boxes": {"length": 100, "nms_iou": 0.5},
    "text": {"length": ..., "alphabet": None}, "numbers": {"length": 1}, "image": {}, "view": {},
}
# What each option may be, as a test and in words.
OPTIONS: dict[str, tuple[Callable[[Any], bool], str]] = {
    "ignore": (lambda value: value is None or type(value) is int and 0 <= value < 65_536, "a pixel value, or None"),
    "length": (lambda value: type(value) is int and 1 <= value <= 65_536, "a whole number from 1 to 65,536"),
    "nms_iou": (lambda value: type(value) in (int, float) and 0 <= value <= 1, "a number from 0 to 1"),
    "alphabet": (lambda value: value is None or isinstance(value, str) and 0 < len(value) == len(set(value)), "a string of unique characters"),
}


class Task:
    """What a module takes and learns. One that declares neither `inputs` nor `targets` classifies images."""

    def __init__(self, module: nn.Module, images: Images, classes: int | None) -> None:
        inputs, targets = declared(module, "inputs"), declared(module, "targets")
        self.names_inputs, self.names_targets = inputs is not None, targets is not None
        self.is_declared = self.names_inputs or self.names_targets
        # The first image is the sample's own; the others are read from columns.
        self.image = next((one["name"] for one in inputs or [] if one["kind"] == "image"), None)
        self.inputs = [one for one in inputs or [] if one["name"] != self.image]
        self.targets = [{"name": "label", "kind": "class"}] if targets is None else targets
        self.without_image = self.names_inputs and self.image is None
        self.images = (1, 1, 1) if self.without_image else (images.channels, images.height, images.width)
        self.class_names = [str(name) for name in getattr(module, "class_names", [])] if self.is_declared else []
        self.classes = classes or len(self.class_names) or 1
        # Of one sample, by name, where forward() returns a dict.
        self.outputs: dict[str, tuple[torch.Size, torch.dtype]] = {}
        self.has_loss = has(module, "loss")
        self.has_predict = self.is_declared and has(module, "predict") and not predicts_from_images(module.predict)
        self.one_logit: OneLogit | None = None
        # All that a classifier returns in training, if its loss() takes more than the scores. It follows them in each row.
        self.auxiliary: Nested | None = None
        has_classes = any(one["kind"] in ("class", "classes", "mask", "boxes") for one in self.inputs + self.targets)
        if self.is_declared and has_classes and not classes and not self.class_names:
            refuse("the number of classes is unknown: pass --classes, or set `class_names` on the model")

    def example_inputs(self, samples: int) -> Batch:
        return torch.randn(samples, *self.images), *(self.example(one, samples) for one in self.inputs)

    def example(self, one: Json, samples: int) -> Tensor:
        """Made-up values of an input or target, with padding where real ones have it."""
        kind, length, (_, height, width) = one["kind"], one.get("length", 1), self.images
        is_used = torch.arange(length) < max(1, length // 2)
        if kind == "class":
            return torch.arange(samples) % self.classes
        if kind == "classes":
            return torch.randint(2, (samples, self.classes)).float()
        if kind in ("mask", "instances"):
            return torch.randint(self.classes if kind == "mask" else 2, (samples, height, width))
        if kind == "text":
            return (1 + torch.randint(len(one["alphabet"] or range(127)), (samples, length))) * is_used
        if kind == "boxes":
            start, size = (0.05 + 0.4 * torch.rand(2, samples, length, 2)) * torch.tensor([width, height])
            rows = torch.cat([start, start + size, torch.randint(self.classes, (samples, length, 1)), torch.zeros(samples, length, 1)], 2)
            return torch.where(is_used[:, None], rows, torch.tensor([0, 0, 0, 0, MISSING, 0]))
        return torch.rand(samples, length) if kind == "numbers" else torch.randn(samples, *self.images)

    def taken(self, given: Batch) -> Any:
        """What forward() is called with."""
        names = [self.image, *(one["name"] for one in self.inputs)]
        return {name: tensor for name, tensor in zip(names, given) if name is not None} if self.names_inputs else given[0]

    def scores(self, answer: Any) -> Tensor:
        found = named_scores(answer)
        if found is None and self.has_loss and isinstance(answer, (tuple, list)) and answer:
            found = named_scores(answer[0])
        if found is None:
            refuse(f"forward() returns {type(answer).__name__}: return one tensor of class logits, or declare `targets` on the model. "
                   "A tuple that starts with the logits also works if the model has a method loss(outputs, targets)")
        return self.one_logit.scores(found) if self.one_logit else found

    def packed(self, answer: Any, is_training: bool) -> Tensor:
        """What forward() returned, as one tensor."""
        if self.outputs:
            return rows_of([answer[name] for name in self.outputs])
        scores = self.scores(answer)
        return rows_of([scores, *self.auxiliary.columns(answer, scores.shape[0])]) if self.auxiliary and is_training else scores

    def unpacked(self, outputs: Tensor, is_training: bool = False) -> Any:
        if self.auxiliary and is_training:
            return self.auxiliary.answer(outputs[:, self.classes:])
        if not self.outputs:
            return self.one_logit.logits(outputs) if self.one_logit else outputs
        parts = outputs.split([shape.numel() for shape, _ in self.outputs.values()], 1)
        return {name: one.reshape(-1, *shape).to(dtype) for one, (name, (shape, dtype)) in zip(parts, self.outputs.items())}

    def named_targets(self, targets: Batch) -> Any:
        return {one["name"]: tensor for one, tensor in zip(self.targets, targets)} if self.names_targets else targets[0]

    def arguments(self, given: Batch, is_training: bool = False) -> tuple[Any, Any]:
        """What loss() and metrics() are called with."""
        return self.unpacked(given[0], is_training), self.named_targets(given[1:])

    def only_class(self) -> Json:
        """The target, if cross-entropy is the loss that goes with it."""
        return self.targets[0] if not self.outputs and [one["kind"] for one in self.targets] in (["class"], ["mask"]) else None

    def json(self, predictions: list[Json]) -> Json:
        return {"class_names": self.class_names, "without_image": self.without_image, "inputs": self.inputs, "targets": self.targets,
                "predictions": predictions}


class Method(nn.Module):
    """A method of the user's module as a function from tensors to one tensor, which is what workers run."""

    def __init__(self, module: nn.Module, task: Task) -> None:
        super().__init__()
        self.module: Any = module
        self.task = task


class Network(Method):
    """Its forward(), from images and named inputs."""

    def forward(self, *given: Tensor) -> Tensor:
        return self.task.packed(self.module(self.task.taken(given)), self.training)


def declared(module: nn.Module, attribute: str) -> list[Json] | None:
    """The module's `inputs` or `targets`, each with its name, kind and all options."""
    found = getattr(module, attribute, None)
    if found is None or isinstance(found, (nn.Module, Tensor, int)):
        return None
    if not isinstance(found, dict):
        refuse(f'`{attribute}` of the model is a {type(found).__name__}, but must be a dict that maps names to kinds, such as {{"label": "class"}}')
    fields = []
    for name, given in found.items():
        options = dict(given) if isinstance(given, dict) else {"kind": given}
        kind, where = str(options.pop("kind", None)), f"{attribute}[{name!r}]"
        if kind not in KINDS:
            refuse(f"{where} has the unknown kind {kind!r}: valid kinds are {', '.join(KINDS)}")
        options = KINDS[kind] | options
        for option, value in options.items():
            if option not in KINDS[kind]:
                refuse(f"{where} has no option {option!r}; valid options for {kind}: {', '.join(KINDS[kind]) or 'none'}")
            is_valid, words = OPTIONS[option]
            if not is_valid(value):
                refuse(f'{where} needs {words} as its {option}: write {{"kind": "{kind}", "{option}": ...}}')
        fields.append({"name": str(name), "kind": kind, **options})
    return fields


def part(batch: Batch, samples: slice) -> Batch:
    return tuple(one[samples] for one in batch)


def has(module: nn.Module, method: str) -> bool:
    return callable(getattr(module, method, None))


def predicts_from_images(predict: Any) -> bool:
    """Whether it is a library's shorthand for an evaluation, as that of segmentation_models_pytorch."""
    code = getattr(inspect.unwrap(predict), "__code__", None)
    return code is not None and not is_users(code.co_filename) and not {"forward", "eval"}.isdisjoint(code.co_names)


def find_outputs(module: nn.Module, task: Task, path: Path | None) -> None:
    """Tells the task the names and shapes of what forward() returns."""
    given = task.taken(task.example_inputs(BATCH))
    advice = "" if task.without_image else f"; the dummy images were {'x'.join(map(str, task.images))}, which you can change with --size and --channels"
    with explaining("forward() failed", path, advice), torch.no_grad():
        answer = module(given)
    if not task.has_loss and task.only_class() and (scores := named_scores(answer)) is not None:
        answer = scores
        if task.classes == 2 and scores.shape[1:2] == (1,):
            take_one_logit(module, task, scores)
    tensors = list(answer.values()) if isinstance(answer, dict) else [answer]
    if not tensors or not all(isinstance(one, Tensor) and one.shape[:1] == (BATCH,) for one in tensors):
        refuse("forward() must return a tensor, or a dict of tensors, each with the batch as its first dimension")
    if isinstance(answer, dict):
        task.outputs = {name: (one.shape[1:], one.dtype) for name, one in answer.items()}


def find_task(network: Network, classes: int | None, path: Path | None) -> None:
    """A module that declares nothing is a classifier, or a segmenter if it has scores for each pixel."""
    task = network.task
    advice = "; set their size with --size and --channels, and take the batch size from images.shape[0]"
    with explaining(f"the model does not accept images of {'x'.join(map(str, task.images))}", path, advice), torch.no_grad():
        answer = network(torch.zeros(2, *task.images))
    is_segmenter = answer.ndim == 4 and answer.shape[2:] == task.images[1:]
    if answer.shape[:1] != (2,) or answer.ndim > 2 and not is_segmenter:
        refuse(f"forward() returns a tensor of shape {list(answer.shape)} for 2 images: return class logits of shape [2, classes], "
               f"or per-pixel logits of shape [2, classes, {task.images[1]}, {task.images[2]}], or declare `targets`")
    if answer.shape[1:2] in ((), (1,)):
        if classes not in (None, 1, 2):
            refuse(f"forward() returns a single logit, which only works for 2 classes, not {classes}: return one logit per class")
        take_one_logit(network.module, task, answer)
    elif not answer.lt(0).any() and torch.allclose(answer.sum(1), torch.ones(())):
        refuse("forward() returns probabilities: remove the softmax, since the loss applies it")
    elif classes not in (None, answer.shape[1]):
        refuse(f"the network has {answer.shape[1]} classes instead of {classes}; size its last layer from the `classes` argument of model()")
    task.classes = 2 if task.one_logit else int(answer.shape[1])
    if is_segmenter:
        # Masks of two classes are usually black and white.
        mask = {"kind": "mask", "ignore": None if task.classes == 2 else 255}
        task.is_declared, task.targets = True, [{"name": "mask", **mask}]
        task.class_names = [str(name) for name in getattr(network.module, "class_names", [])]
        note(
            f"forward() returns per-pixel logits, so this is treated as a segmentation model with targets = {({'mask': mask})}; "
            "declare `targets` to change that"
        )


def take_one_logit(module: nn.Module, task: Task, logits: Tensor) -> None:
    if ends_with_sigmoid(task.scores(module(task.taken(task.example_inputs(2))))):
        refuse("forward() returns a probability: remove the sigmoid, since the loss applies it")
    task.one_logit = OneLogit(logits)
    note("forward() returns one score, which is treated as the logit of class 1 in binary classification")


def find_auxiliary(network: Network, path: Path | None) -> None:
    """Tells the task if loss() needs more of a training pass than an evaluation returns."""
    module, task = network.train().module, network.task
    if not task.has_loss or path is None:
        return
    with explaining("forward() failed in training", path):
        answer = module(task.taken(task.example_inputs(BATCH)))
    if isinstance(answer, Tensor) or task.outputs and answer.keys() == task.outputs.keys():
        return
    targets = task.named_targets(tuple(task.example(one, BATCH) for one in task.targets))

    def loss(outputs: Any) -> Tensor | None:
        try:
            return module.loss(outputs, targets)
        except Exception:  # noqa: BLE001
            return None

    whole, reduced = loss(answer), loss(task.unpacked(task.packed(answer, False)))
    if reduced is not None and (whole is None or torch.allclose(whole, reduced)):
        return
    if task.is_declared:
        refuse("loss() needs outputs that forward() returns only in training, but loss() also runs in evaluation: declare `targets`, and return "
               "a dict with the same names in both modes")
    task.auxiliary = Nested(answer)
    if any(one.shape[:1] != (BATCH,) for one in task.auxiliary.columns(answer, BATCH)):
        refuse("each tensor that forward() returns must be a scalar or have the batch as its first dimension")

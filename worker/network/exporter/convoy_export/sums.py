"""What is computed from a network's outputs: loss, custom metrics and predictions."""
from __future__ import annotations

from pathlib import Path
from typing import Any, cast

import torch
from torch import Tensor, nn
from torch.export import ExportedProgram

from .calls import follow
from .problems import explaining, refuse
from .tasks import BATCH, Batch, Json, Method, Network, Task, has, part, rows_of

MOST_METRICS = 16
MOST_NAME_BYTES = 64


class Loss(Method):
    """Its loss(), or cross-entropy, from outputs and targets."""

    def forward(self, *given: Tensor) -> Tensor:
        if not has(self.module, "loss"):
            return nn.functional.cross_entropy(given[0], given[1], reduction="none").reshape(given[0].shape[0], -1).mean(1).sum()
        answer: Tensor = self.module.loss(*self.task.arguments(given))
        return answer


class Metrics(Method):
    """Its metrics(): rows with a sum and the number that it is divided by."""

    def forward(self, *given: Tensor) -> Tensor:
        samples = given[0].new_ones(given[0].shape[0], dtype=torch.float64).sum()
        pairs = [value if isinstance(value, tuple) else (value, samples) for value in self.module.metrics(*self.task.arguments(given)).values()]
        return torch.cat([torch.stack([(torch.zeros_like(samples) + one).reshape(-1) for one in pair], 1) for pair in pairs])


class Predictions(Method):
    """Its predict(), or what goes with cross-entropy."""

    def named(self, outputs: Tensor) -> Any:
        if has(self.module, "predict"):
            return self.module.predict(self.task.unpacked(outputs))
        target = self.task.only_class()
        return {target["name"]: outputs.argmax(1) if target["kind"] == "mask" else outputs} if target and outputs.shape[1:2] == (self.task.classes,) else {}

    def forward(self, *given: Tensor) -> Tensor:
        return rows_of(list(self.named(given[0]).values()))


def example_outputs(network: Network) -> Batch:
    """Made-up outputs, then targets."""
    task, samples = network.task, 2 * BATCH
    targets = [task.example(one, samples) for one in task.targets]
    if task.is_declared:
        with torch.no_grad():
            return network(*task.example_inputs(samples)).contiguous(), *targets
    # Every second answer is right, so that no sum is 0 by chance.
    right = nn.functional.one_hot(targets[0], task.classes) * (torch.arange(samples) % 2)[:, None]
    return torch.randn(samples, task.classes) + 10 * right, *targets


def follow_loss(module: nn.Module, task: Task, example: Batch, path: Path) -> ExportedProgram:
    """The loss as calls, if it is a sum over the samples, which alone can be shared between workers."""
    if not has(module, "loss") and not task.only_class():
        refuse("the network needs a method loss(outputs, targets): cross-entropy is for one output and one target of the kind class or mask")
    loss = Loss(module, task)
    with explaining("loss() failed" if has(module, "loss") else "the outputs don't fit the target in cross-entropy", path):
        one, two = loss(*example), loss(*(torch.cat([tensor, tensor]) for tensor in example))
    if not isinstance(one, Tensor) or one.ndim:
        refuse("loss() must return one number, as a tensor without dimensions")
    if not one.isfinite():
        refuse(f"loss() gives {float(one)} for made-up targets: does it divide by the size of a padded box, or take a logarithm of 0?")
    # Where samples are compared with each other, as triplets are, a sum is only about twice as much.
    if not (two.abs() >= 1.5 * one.abs() if task.is_declared else torch.allclose(two, 2 * one, rtol=1e-3)):
        refuse("loss() is no sum over the samples: of the same samples twice it must be twice as much; use reduction=\"sum\"")
    program, outputs = follow_sums(loss, "loss()", example, path), example[0].clone().requires_grad_()
    with explaining("loss() has no gradient", path):
        expected, found = (torch.autograd.grad(call(outputs, *example[1:]), outputs)[0] for call in (loss, program.module()))
    if not torch.equal(expected, found):
        refuse("the exported calls give other gradients than loss(): are they NaN, or does it use an autograd.Function?")
    return program


def follow_metrics(module: nn.Module, task: Task, example: Batch, path: Path) -> tuple[list[Json], ExportedProgram]:
    """Its metrics by name, and their sums as calls."""
    metrics = Metrics(module, task)
    with explaining("metrics() failed", path):
        found = cast(Any, module).metrics(*task.arguments(example))
    if not isinstance(found, dict) or not all(isinstance(name, str) for name in found):
        refuse("metrics() must return a dict with the name and the sum of each metric, such as {\"top5\": hits.sum()}")
    names = list(found)
    if not 1 <= len(names) <= MOST_METRICS:
        refuse(f"metrics() returns {len(names)} metrics: return 1 to {MOST_METRICS}")
    for name, value in found.items():
        if name.lower() in ("accuracy", "loss"):
            refuse(f"metrics() returns {name}, which every evaluation has: give it another name, or leave it out")
        if not 1 <= len(name.encode()) <= MOST_NAME_BYTES or not name.isprintable():
            refuse(f"metrics() returns {name!r}: a name has 1 to {MOST_NAME_BYTES} bytes without control characters")
        if not is_metric(value):
            refuse(f"metrics() must return one number for {name}, the sum over the samples; or a pair, of which the first sum is divided by the second; or a pair "
                   "of such sums for each class")
    with explaining("metrics() failed", path):
        whole, first, second = (metrics(*part(example, samples)) for samples in (slice(None), slice(3), slice(3, None)))
    rows = [value[0].numel() if isinstance(value, tuple) and isinstance(value[0], Tensor) else 1 for value in found.values()]
    for name, *sums in zip(names, *(one.split(rows) for one in (whole, first, second))):
        if not torch.allclose(sums[0], sums[1] + sums[2], rtol=1e-3):
            refuse(f"{name} of metrics() is no sum over the samples: what it gives for two batches must add up to what it gives for both together; "
                   "for a ratio, return a pair of sums")
    each = [{"name": name, "rows": count} for name, count in zip(names, rows)]
    return each, follow_sums(metrics, "metrics()", example, path)


def is_metric(value: Any) -> bool:
    parts = value if isinstance(value, tuple) else (value,)
    shapes = [part.shape if isinstance(part, Tensor) else torch.Size() for part in parts if isinstance(part, (int, float, Tensor))]
    most = 0 if isinstance(value, Tensor) else 1
    return len(shapes) == len(parts) == (2 if isinstance(value, tuple) else 1) and shapes[0] == shapes[-1] and len(shapes[0]) <= most


def follow_predictions(module: nn.Module, task: Task, outputs: Tensor, path: Path) -> tuple[list[Json], ExportedProgram | None]:
    """What it predicts by name, each in the form of its target, and the calls for it."""
    predictions, targets = Predictions(module, task), {one["name"]: one for one in task.targets}
    with explaining("predict() failed", path):
        found = predictions.named(outputs)
    if not isinstance(found, dict) or not all(name in (*targets, "embedding") and isinstance(one, Tensor) for name, one in found.items()):
        refuse(f"predict() must return a dict of tensors with some of the names {[*targets, 'embedding']}")
    for name, one in found.items():
        free: dict[str, list[int | str]] = {"class": [task.classes], "boxes": ["any", 6], "text": ["any"], "embedding": ["any"]}
        wanted = [len(outputs), *(free.get(targets[name]["kind"] if name in targets else name) or task.example(targets[name], 1).shape[1:])]
        if one.ndim != len(wanted) or any(side not in ("any", own) for side, own in zip(wanted, one.shape)):
            refuse(f"predict() returns {name} of shape {list(one.shape)} for {len(outputs)} samples: return [{', '.join(map(str, wanted))}]")
    each = [{"name": name, "values": one[0].numel()} for name, one in found.items()]
    return each, follow_sums(predictions, "predict()", (outputs,), path) if found else None


def follow_sums(module: nn.Module, what: str, example: Batch, path: Path) -> ExportedProgram:
    """What it makes of outputs and targets, with the bits of the module."""
    program = follow(module, example, path)
    for batch in (BATCH, BATCH - 1):
        expected, found = (call(*part(example, slice(batch))) for call in (module, program.module()))
        if not torch.equal(expected, found):
            refuse(f"the exported calls give other numbers than {what}: does it draw random numbers? Draw them in forward()")
    return program

"""What is computed from a network's outputs: loss, custom metrics and predictions."""
from __future__ import annotations

from pathlib import Path
from typing import Any, cast

import torch
from torch import Tensor, nn

from .lines import definition
from .outputs import rows_of
from .problems import explaining, note, refuse
from .tasks import BATCH, Batch, Json, Method, Network, Task, part

MOST_METRICS = 16
MOST_NAME_BYTES = 64
# Batches that are made up to find one for which a metric is not 0.
MAX_DRAWS = 32


class Loss(Method):
    """Its loss(), or cross-entropy, from outputs and targets, as a sum over the samples."""

    is_mean = False

    def forward(self, *given: Tensor) -> Tensor:
        if not self.task.has_loss:
            return nn.functional.cross_entropy(given[0], given[1], reduction="none").reshape(given[0].shape[0], -1).mean(1).sum()
        answer: Tensor = self.module.loss(*self.task.arguments(given, True))
        if isinstance(answer, Tensor) and answer.shape == given[0].shape[:1]:
            return answer.sum()
        if not isinstance(answer, Tensor) or answer.ndim:
            refuse("loss() must return a scalar tensor or one loss per sample")
        if not self.is_mean:
            return answer
        # A mean over the known targets is NaN in a data shard without any.
        for target in given[1:]:
            if not target.is_floating_point():
                answer = torch.where(answer.isnan() & (target < 0).all(), 0, answer)
        return answer * given[0].shape[0]


class Metrics(Method):
    """Its metrics(): rows with a sum and the number that it is divided by."""

    means: frozenset[str] = frozenset()

    def forward(self, *given: Tensor) -> Tensor:
        samples = given[0].new_ones(given[0].shape[0], dtype=torch.float64).sum()
        found = self.module.metrics(*self.task.arguments(given))
        sums = [torch.where(samples > 0, samples * value, 0) if name in self.means else value for name, value in found.items()]
        pairs = [value if isinstance(value, tuple) else (value, samples) for value in sums]
        return torch.cat([torch.stack([(torch.zeros_like(samples) + one).reshape(-1) for one in pair], 1) for pair in pairs])


class Predictions(Method):
    """Its predict(), or what goes with cross-entropy."""

    def named(self, outputs: Tensor) -> Any:
        if self.task.has_predict:
            return self.module.predict(self.task.unpacked(outputs))
        target = self.task.only_class()
        return {target["name"]: outputs.argmax(1) if target["kind"] == "mask" else outputs} if target and outputs.shape[1:2] == (self.task.classes,) else {}

    def forward(self, *given: Tensor) -> Tensor:
        return rows_of(list(self.named(given[0]).values()))


def example_outputs(network: Network, is_training: bool = False) -> Batch:
    """Made-up outputs, then targets."""
    task, samples = network.task, 2 * BATCH
    targets = [task.example(one, samples) for one in task.targets]
    if task.is_declared or task.auxiliary and is_training:
        with torch.no_grad():
            return network.train(is_training and not task.is_declared)(*task.example_inputs(samples)).contiguous(), *targets
    # Every second answer is right, so that no sum is 0 by chance.
    right = nn.functional.one_hot(targets[0], task.classes) * (torch.arange(samples) % 2)[:, None]
    return torch.randn(samples, task.classes) + 10 * right, *targets


def check_loss(loss: Loss, example: Batch, path: Path | None) -> None:
    """Finds out whether it is a sum or a mean over the samples, which alone can be shared between workers."""
    with explaining("loss() failed", path), torch.no_grad():
        one, two, four = (loss.train()(*(torch.cat([tensor] * copies) for tensor in example)) for copies in (1, 2, 4))
    if not one.isfinite():
        refuse(f"loss() returns {float(one)} on synthetic test targets; check whether it divides by the size of a zero-padded box, or takes the logarithm of 0")
    # Where samples are compared with each other, as triplets are, a sum is only about twice as much.
    if two.abs() >= 1.5 * one.abs() if loss.task.is_declared else torch.allclose(two, 2 * one, rtol=1e-3):
        return
    # A smoothing term fades with more samples, and a contrastive loss grows by equal steps. A part that is summed doubles its steps.
    if (four - two).abs() > 1.25 * (two - one).abs() + 1e-5 * one.abs():
        refuse(f"{definition(loss.module.loss)}loss() is neither a sum nor a mean over the samples: it returns {float(one):.4g} for a batch "
               f"and {float(two):.4g} for two copies of that batch; use the same reduction for all terms")
    loss.is_mean = True
    note("loss() is a mean over the samples, so each data shard's loss is weighted by its sample count")


def check_metrics(metrics: Metrics, example: Batch, path: Path | None) -> list[Json]:
    """Its metrics by name. Finds out which of them are means."""
    module, task = metrics.eval().module, metrics.task
    with explaining("metrics() failed", path):
        found = cast(Any, module).metrics(*task.arguments(example))
    if not isinstance(found, dict) or not all(isinstance(name, str) for name in found):
        refuse("metrics() must return a dict that maps each metric name to its sum over the batch, such as {\"top5\": hits.sum()}")
    names = list(found)
    if not 1 <= len(names) <= MOST_METRICS:
        refuse(f"metrics() must return 1 to {MOST_METRICS} metrics (got {len(names)})")
    for name, value in found.items():
        if name.lower() in ("accuracy", "loss"):
            refuse(f"metrics() returns {name}, which is the name of a built-in metric: rename or remove it")
        if not 1 <= len(name.encode()) <= MOST_NAME_BYTES or not name.isprintable():
            refuse(f"metrics() returns {name!r}: metric names must be 1 to {MOST_NAME_BYTES} bytes long, without control characters")
        if not is_metric(value):
            refuse(f"metrics() must return one number for {name}: a sum or mean over the samples. It may also return a (numerator, denominator) pair "
                   "of sums, either overall or per class")
    rows = {name: value[0].numel() if isinstance(value, tuple) and isinstance(value[0], Tensor) else 1 for name, value in found.items()}
    # A metric that is 0 looks like a sum and like a mean.
    undecided = set(names)
    for draw in range(MAX_DRAWS):
        given = (example[0][torch.randperm(len(example[0]))] + torch.randn_like(example[0]), *example[1:]) if draw else example
        with explaining("metrics() failed", path):
            parts = [metrics(*part(given, samples)).split(list(rows.values())) for samples in (slice(None), slice(3), slice(3, None))]
        for name, whole, first, second in zip(names, *parts):
            if name not in undecided or not any(one[:, 0].nan_to_num().any() for one in (whole, first, second)):
                continue
            undecided.remove(name)
            if torch.allclose(whole, first + second, rtol=1e-3):
                continue
            if isinstance(found[name], tuple) or not torch.allclose(whole.prod(), first.prod() + second.prod(), rtol=1e-3):
                refuse(f"the metric {name} is neither a sum nor a mean over the samples, so it can't be accumulated across batches. "
                       "For a ratio, return a (numerator, denominator) pair of sums")
            metrics.means |= {name}
        if not undecided:
            break
    for name in sorted(undecided):
        if not isinstance(found[name], tuple):
            note(f"the metric {name} is 0 for all synthetic test samples, so it is assumed to be a sum: if it is a mean, return the pair (sum, count)")
    return [{"name": name, "rows": count} for name, count in rows.items()]


def is_metric(value: Any) -> bool:
    parts = value if isinstance(value, tuple) else (value,)
    shapes = [part.shape if isinstance(part, Tensor) else torch.Size() for part in parts if isinstance(part, (int, float, Tensor))]
    most = 0 if isinstance(value, Tensor) else 1
    return len(shapes) == len(parts) == (2 if isinstance(value, tuple) else 1) and shapes[0] == shapes[-1] and len(shapes[0]) <= most


def check_predictions(predictions: Predictions, outputs: Tensor, path: Path | None) -> list[Json]:
    """What it predicts by name, each in the form of its target."""
    task = predictions.eval().task
    targets = {one["name"]: one for one in task.targets}
    with explaining("predict() failed", path):
        found = predictions.named(outputs)
    if not isinstance(found, dict) or not all(name in (*targets, "embedding") and isinstance(one, Tensor) for name, one in found.items()):
        refuse(f"predict() must return a dict of tensors whose keys are among {[*targets, 'embedding']}")
    for name, one in found.items():
        free: dict[str, list[int | str]] = {"class": [task.classes], "boxes": ["any", 6], "text": ["any"], "embedding": ["any"]}
        wanted = [len(outputs), *(free.get(targets[name]["kind"] if name in targets else name) or task.example(targets[name], 1).shape[1:])]
        if one.ndim != len(wanted) or any(side not in ("any", own) for side, own in zip(wanted, one.shape)):
            refuse(f"predict() returns {name} of shape {list(one.shape)} for {len(outputs)} samples: expected shape [{', '.join(map(str, wanted))}]")
    return [{"name": name, "values": one[0].numel()} for name, one in found.items()]

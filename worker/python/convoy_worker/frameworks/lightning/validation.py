"""Combines what a LightningModule logs and collects during validation on all workers, as if one
process had seen all batches.
"""

from collections.abc import Callable
from typing import Any

import torch
from torchmetrics import Metric

from convoy_worker.process.errors import ScriptError
from convoy_worker.script.attributes import MODULE_INTERNALS, Attributes, Snapshot, differences

REDUCTIONS: dict[str, Callable[[list[float]], float]] = {"sum": sum, "min": min, "max": max}
# Logged names that Convoy treats as the validation loss.
LOSS_NAMES = (
    "val_loss",
    "val/loss",
    "valid_loss",
    "valid/loss",
    "validation_loss",
    "validation/loss",
    "loss_val",
    "loss/val",
)


class Records(Metric):
    """Holds what each validation step logged and collected. It is a Metric so that Convoy merges it
    across workers like any other.
    """

    __hash__ = object.__hash__  # Metric's own hash fails on nested lists.

    def __init__(self) -> None:
        super().__init__()
        self.add_state("batches", default=[], dist_reduce_fx=None)

    def update(self, logged: list[Any], collected: dict[str, list[Any]]) -> None:
        self.batches.append((logged, collected))

    def compute(self) -> None:
        """Unused: `Adapter.summarize` reads the state."""


def metric_name(logged_name: str) -> str:
    return "loss" if logged_name in LOSS_NAMES else logged_name


def own_attributes(module: Any) -> Snapshot:
    return Attributes(
        {
            f"self.{name}": value
            for name, value in vars(module).items()
            if name not in MODULE_INTERNALS
        }
    ).snapshot()


def end_validation(module: Any, records: Records, metrics: dict[str, Any]) -> list[str]:
    """Runs on_validation_epoch_end with the lists that all workers collected. Returns the names of
    the attributes that the hook changed.
    """

    def state() -> list[Any]:
        # A summary that changes if the hook changes a learning rate, weight or buffer.
        rates = [
            group.get("lr")
            for optimizer in module.trainer.optimizers
            for group in optimizer.param_groups
        ]
        return [
            rates,
            *(
                (tensor._version, tensor.requires_grad)
                for tensor in (*module.parameters(), *module.buffers())
            ),
        ]

    lists = [collected for _, collected in records.batches]
    names = sorted({name for collected in lists for name in collected if collected[name]})
    state_before, attributes, modes = (
        state(),
        own_attributes(module),
        [(child, child.training) for child in module.modules()],
    )
    updates = {path: metric.update_count for path, metric in metrics.items()}
    # Give the module each list with the items of all batches, for the duration of the hook.
    vars(module).update(
        {name: [item for collected in lists for item in collected.get(name, ())] for name in names}
    )
    with torch.no_grad():
        module.eval()
        module.on_validation_epoch_end()
        module.train()
    vars(module).update({name: [] for name in names})
    for child, mode in modes:
        child.training = mode
    if state() != state_before:
        raise ScriptError(
            "on_validation_epoch_end must not change the model or the learning rate; use "
            "after_step(model, progress) or a scheduler"
        )
    updated = [
        f"self.{path}" for path, metric in metrics.items() if metric.update_count > updates[path]
    ]
    return differences(attributes, own_attributes(module)) + updated


def reduce_logged(logged: list[Any], metrics: dict[str, Any]) -> dict[str, Any]:
    """Reduces `logged`, a list of (name, reduction, value, weight), to one value per name. For the
    reduction "metric", the value is a key of `metrics`.
    """
    results = {}
    # Each name takes its reduction from its last entry, whose value is `last`.
    for name, (reduction, last) in {entry[0]: entry[1:3] for entry in logged}.items():
        pairs = [(value, weight or 1) for other, _, value, weight in logged if other == name]
        if reduction == "metric":
            results[name] = metrics[last].compute()
        elif reduction == "mean":
            results[name] = sum(value * weight for value, weight in pairs) / sum(
                weight for _, weight in pairs
            )
        else:
            results[name] = REDUCTIONS[reduction]([value for value, _ in pairs])
    return results

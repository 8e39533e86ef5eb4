"""Combines what a LightningModule logs and collects during validation on all workers, as if one
process had seen all batches.

To *collect* is to append to a list attribute, as in `self.outputs.append(...)`, for use in
`on_validation_epoch_end`. After each batch, `run_validation_step` takes those items out of the
module, and the adapter stores them in `Records` with the logged values. Once Convoy has merged the
records of all workers, `end_validation` puts the complete lists back for that hook.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

import torch
from torchmetrics import Metric

from convoy_worker.frameworks.lightning.unsupported import explaining_missing_logger
from convoy_worker.process.errors import Code, ScriptError, list_names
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


class LoggedValue(NamedTuple):
    """One call of `self.log` during validation."""

    name: str
    # "mean", "metric", or a key of REDUCTIONS.
    reduction: str
    # A number, or for "metric" the path of that metric in the module.
    value: Any
    # The batch size, if it is known.
    weight: int | None


class Records(Metric):
    """Holds what each validation step logged and collected. It is a Metric so that Convoy merges it
    across workers like any other: `Evaluation` resets it after each data shard (a fixed part of the
    data), and finally concatenates the `batches` of all shards in order.
    """

    __hash__ = object.__hash__  # Metric's own hash fails on nested lists.

    # For each batch: what it logged, and what it added to each list attribute.
    batches: list[tuple[list[LoggedValue], dict[str, list[Any]]]]

    def __init__(self) -> None:
        super().__init__()
        self.add_state("batches", default=[], dist_reduce_fx=None)

    def update(self, logged: list[LoggedValue], collected: dict[str, list[Any]]) -> None:
        self.batches.append((logged, collected))

    def logged_values(self) -> list[LoggedValue]:
        # Values that came from another worker are plain tuples.
        return [LoggedValue(*value) for logged, _ in self.batches for value in logged]

    def compute(self) -> None:
        """Unused: `Adapter.summarize` reads the state."""


def metric_name(logged_name: str) -> str:
    """Convoy's name for a logged metric. The validation loss is always named "loss"."""
    return "loss" if logged_name in LOSS_NAMES else logged_name


def own_attributes(module: Any) -> Snapshot:
    """Describes the module's attributes, apart from those of every `nn.Module`, for comparison."""
    attributes = vars(module).items()
    roots = {f"self.{name}": value for name, value in attributes if name not in MODULE_INTERNALS}
    return Attributes(roots).snapshot()


def run_validation_step(
    module: Any, step: Callable[[], None], checks_attributes: bool
) -> dict[str, list[Any]]:
    """Runs `step`. List attributes that start empty collect outputs for on_validation_epoch_end, so
    this empties them again and returns their items. With `checks_attributes`, a change to any other
    attribute is an error.
    """
    before = own_attributes(module) if checks_attributes else None
    empty_lists = [name for name, value in vars(module).items() if is_empty_list(value)]
    step()
    collected = {}
    for name in empty_lists:
        if not is_empty_list(getattr(module, name)):
            collected[name] = getattr(module, name)
        vars(module)[name] = []
    changed = differences(before, own_attributes(module)) if before else []
    if changed:
        raise ScriptError(
            f"validation_step changes {list_names(changed)}, but on_validation_epoch_end would "
            "see only one worker's changes",
            hint="use self.log, a torchmetrics Metric, or append to a list attribute that starts "
            "empty",
            code=Code.UNSUPPORTED_FEATURE,
        )
    return collected


def is_empty_list(value: Any) -> bool:
    return isinstance(value, list) and not value


@explaining_missing_logger()
def end_validation(module: Any, records: Records, metrics: dict[str, Any]) -> list[str]:
    """Runs on_validation_epoch_end with the lists that all workers collected. Returns the names of
    the attributes that the hook changed and the metrics that it updated, for a warning: those
    changes are not saved. A change to the weights or the learning rate is an error.
    """
    lists: dict[str, list[Any]] = {}
    for _, collected in records.batches:
        for name, items in collected.items():
            if items:
                lists.setdefault(name, []).extend(items)
    state = summarize_state(module)
    attributes = own_attributes(module)
    modes = [(child, child.training) for child in module.modules()]
    updates = {path: metric.update_count for path, metric in metrics.items()}
    vars(module).update(lists)
    with torch.no_grad():
        module.eval()
        module.on_validation_epoch_end()
        module.train()
    vars(module).update({name: [] for name in lists})
    for child, mode in modes:
        child.training = mode
    if summarize_state(module) != state:
        raise ScriptError(
            "on_validation_epoch_end must not change the model or the learning rate",
            hint="change the rate with a scheduler, and the model in training_step() with "
            "python.ranks = true",
            code=Code.UNSUPPORTED_FEATURE,
        )
    changed = differences(attributes, own_attributes(module))
    for path, metric in metrics.items():
        if metric.update_count > updates[path]:
            changed.append(f"self.{path}")
    return changed


def summarize_state(module: Any) -> list[Any]:
    """A cheap value to compare, which changes with any learning rate, weight or buffer."""
    summary = []
    for optimizer in module.trainer.optimizers:
        summary += [group.get("lr") for group in optimizer.param_groups]
    for tensor in (*module.parameters(), *module.buffers()):
        # Torch increments `_version` when a tensor is changed in place.
        summary.append((tensor._version, tensor.requires_grad))
    return summary


def reduce_logged(logged: list[LoggedValue], metrics: dict[str, Any]) -> dict[str, Any]:
    """Reduces the values to one per name. `metrics` has the module's metrics by path."""
    by_name: dict[str, list[LoggedValue]] = {}
    for entry in logged:
        by_name.setdefault(entry.name, []).append(entry)
    results = {}
    for name, entries in by_name.items():
        last = entries[-1]
        if last.reduction == "metric":
            results[name] = metrics[last.value].compute()
        elif last.reduction == "mean":
            total = sum(entry.value * (entry.weight or 1) for entry in entries)
            results[name] = total / sum(entry.weight or 1 for entry in entries)
        else:
            results[name] = REDUCTIONS[last.reduction]([entry.value for entry in entries])
    return results

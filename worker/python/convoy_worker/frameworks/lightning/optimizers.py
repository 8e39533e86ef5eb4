"""Reads the many forms that `configure_optimizers()` may return."""

from typing import Any

import torch

from convoy_worker.frameworks.lightning.callbacks import names_validation
from convoy_worker.frameworks.lightning.hooks import as_list, overrides
from convoy_worker.frameworks.lightning.unsupported import require_step_form
from convoy_worker.frameworks.lightning.validation import metric_name
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.script.script import Script
from convoy_worker.state.schedules import follows_metric

ENTRY_KEYS = {"optimizer", "lr_scheduler", "monitor"}


def parse_automatic(script: Script, module: Any) -> tuple[Any, list[dict[str, Any]]]:
    """Returns the one optimizer and its schedulers, as a script's `optimizer()` does."""
    entries = as_list(module.configure_optimizers())
    if not entries and not overrides(module, "configure_optimizers"):
        raise ScriptError(
            f"{type(module).__name__} has no configure_optimizers()",
            hint="define configure_optimizers(self), which returns an optimizer such as "
            "torch.optim.Adam(self.parameters())",
        )
    if is_pair_of_lists(entries):
        optimizers, schedulers = entries
        entries = [{"optimizer": optimizer, "lr_scheduler": schedulers} for optimizer in optimizers]
    if not entries:
        raise ScriptError(
            "configure_optimizers() returns no optimizer", hint="add a return statement"
        )
    if len(entries) > 1:
        raise ScriptError(
            f"configure_optimizers() returns {len(entries)} optimizers, which needs manual "
            "optimization",
            hint="set `self.automatic_optimization = False`, and step in training_step()",
        )
    entry = entries[0] if isinstance(entries[0], dict) else {"optimizer": entries[0]}
    if "optimizer" not in entry:
        raise ScriptError('the dict that configure_optimizers() returns needs the key "optimizer"')
    unknown_keys = sorted(entry.keys() - ENTRY_KEYS)
    warn_of_keys(script, "configure_optimizers()", unknown_keys)
    schedules = []
    for scheduler in as_list(entry.get("lr_scheduler")):
        schedules.append(parse_scheduler(script, scheduler, entry.get("monitor")))
    return entry["optimizer"], schedules


def parse_scheduler(script: Script, given: Any, monitor: str | None) -> dict[str, Any]:
    """`given` is a scheduler, or a dict with a scheduler and its options. The default interval and
    frequency are Lightning's.
    """
    options = {"scheduler": given, "interval": "epoch", "frequency": 1, "monitor": monitor}
    if isinstance(given, dict):
        unknown_keys = sorted(given.keys() - options.keys())
        warn_of_keys(script, "lr_scheduler", unknown_keys)
        options = {key: given.get(key, default) for key, default in options.items()}
    is_plateau = follows_metric(options["scheduler"])
    if is_plateau:
        needs_loop = options["interval"] == "step" or not names_validation(options["monitor"] or "")
    else:
        needs_loop = isinstance(given, dict) and bool(given.get("reduce_on_plateau"))
    if needs_loop and script.is_main:
        require_step_form(f"the {type(options['scheduler']).__name__} follows a metric")
    if needs_loop and not is_plateau:
        script.refuse_unless_accepted(
            "reduce_on_plateau",
            f"the {type(options['scheduler']).__name__} is not given its metric",
            "derive it from ReduceLROnPlateau",
        )
    if is_plateau:
        options["monitor"] = metric_name(options["monitor"] or "loss")
    else:
        # Lightning ignores it too, and many scripts set it for every scheduler.
        options["monitor"] = None
    return options


def warn_of_keys(script: Script, subject: str, keys: list[str]) -> None:
    script.warn_of(f"these keys of {subject} have no effect", keys, code=Code.IGNORED_CODE)


def parse_manual(configured: Any) -> tuple[list[Any], list[Any]]:
    """Returns all optimizers and all schedulers. Options such as "interval" are dropped, because
    with manual optimization the module steps its schedulers itself.
    """
    entries = as_list(configured)
    optimizers = []
    schedulers = []
    if is_pair_of_lists(entries):
        optimizers = list(entries[0])
        schedulers = as_list(entries[1])
    else:
        for entry in entries:
            optimizers.append(unwrap(entry, "optimizer"))
            if isinstance(entry, dict) and "lr_scheduler" in entry:
                schedulers.append(entry["lr_scheduler"])
    if not all(isinstance(optimizer, torch.optim.Optimizer) for optimizer in optimizers):
        raise ScriptError(
            "configure_optimizers() must return optimizers, two lists of optimizers and "
            "schedulers, or dicts with the key 'optimizer'"
        )
    return optimizers, [unwrap(scheduler, "scheduler") for scheduler in schedulers]


def is_pair_of_lists(entries: list[Any]) -> bool:
    """Whether this is the form `[optimizers], [schedulers]`."""
    return len(entries) == 2 and isinstance(entries[0], list | tuple)


def unwrap(entry: Any, key: str) -> Any:
    return entry[key] if isinstance(entry, dict) else entry

"""The *contract* of a script: the functions that it may define, and their arguments.

A script has one of two *forms*. In the "loss" form it defines `model()`, `loss()` and
`optimizer()`; in the "step" form, `setup()` and `step()`. Convoy updates the weights in the first
form, and the script does in the second. The *spec* is the job's TOML configuration.
"""

import difflib
import inspect
import types
from typing import Any

from torch import nn

# The functions of the "loss" form, with their positional arguments.
CONTRACT = {
    "model": (),
    "dataset": (),
    "loss": ("model", "batch", "progress"),
    "optimizer": ("model", "steps"),
    "collate": ("samples",),
    "after_step": ("model", "progress"),
    "validation_dataset": (),
    "validation_collate": ("samples",),
    "evaluate": ("model", "batch"),
    "metrics": (),
    "summarize": ("metrics",),
}
# The "step" form has STEP_FUNCTIONS instead of MODEL_FUNCTIONS.
STEP_FUNCTIONS = {
    "setup": (),
    "step": ("state", "batch", "progress"),
    "evaluate": ("state", "batch"),
}
MODEL_FUNCTIONS = ("model", "loss", "optimizer", "after_step", "evaluate")
# These two are in the contract only if the spec sets `python.sampler` or `python.report`.
SAMPLER_FUNCTION = {"sampler": ("dataset",)}
REPORT_FUNCTION = {"report": ("model", "progress")}
# These are in the contract only with `python.decode`.
DECODE_FUNCTIONS = {"decode": ("sample",), "validation_decode": ("sample",)}
# What a script of each form must define, apart from its data.
TRAINING_FUNCTIONS = {"loss": ("model", "loss", "optimizer"), "step": ("setup", "step")}
# Any one of these suggests that a script was written for Convoy.
PORTED_FUNCTIONS = (
    "model",
    "dataset",
    "loss",
    "optimizer",
    "step",
    "validation_dataset",
    "after_step",
)
# Arguments that Convoy fills in. All other extra arguments are set by `python.parameters`.
PROVIDED = ("epochs", "global_batch", "device", "steps_per_epoch", "progress", "metrics")


def form_of(python: dict[str, Any]) -> str:
    """`python` is that table of a spec. A Trainer's adapter always supplies the "step" form."""
    return "step" if python.get("main") else str(python.get("form", "loss"))


def contract_for(python: dict[str, Any]) -> dict[str, tuple[str, ...]]:
    """The functions that Convoy calls, given the [python] table of a spec."""
    contract: dict[str, tuple[str, ...]] = dict(CONTRACT)
    if form_of(python) == "step":
        for name in MODEL_FUNCTIONS:
            del contract[name]
        contract.update(STEP_FUNCTIONS)
    if python.get("sampler"):
        contract.update(SAMPLER_FUNCTION)
    if python.get("decode"):
        contract.update(DECODE_FUNCTIONS)
    if python.get("report"):
        contract.update(REPORT_FUNCTION)
    return contract


def misspelled_functions(module: types.ModuleType, undefined: list[str]) -> dict[str, str]:
    """Maps each of the module's own functions to the name in `undefined` that it resembles."""
    found = {}
    for name, value in vars(module).items():
        similar = difflib.get_close_matches(name, undefined, n=1, cutoff=0.75)
        if similar and inspect.isfunction(value) and value.__module__ == module.__name__:
            found[name] = similar[0]
    return found


def is_function(value: object) -> bool:
    """Excludes modules: a global such as `model = Net()` is callable, but is not a function."""
    return callable(value) and not isinstance(value, nn.Module)


def argument_names(function: Any) -> list[str]:
    return list(inspect.signature(function).parameters)


def accepts(value: Any, arguments: tuple[str, ...]) -> bool:
    """Whether `value` is a function that takes this many positional arguments."""
    if not is_function(value):
        return False
    try:
        inspect.signature(value).bind_partial(*arguments)
    except (TypeError, ValueError):
        return False
    return True

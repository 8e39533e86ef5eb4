"""Runs `ZeroRedundancyOptimizer` as the ordinary optimizer that it wraps.

The original divides the optimizer's state among the ranks, so a lost worker would take its part
with it. The ordinary optimizer computes the same updates, and every worker has all of its state.
"""

from pathlib import Path
from typing import Any

from convoy_worker import patches
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.import_watch import ImportWatch
from convoy_worker.process.job_code import calling_line
from convoy_worker.process.warning_log import Warn

NAME = "ZeroRedundancyOptimizer"


def replace_sharded_optimizer(script: Path, warn: Warn) -> None:
    """Call this before importing the script, which may import the class at any time."""

    def new(kind: type, /, *arguments: Any, **options: Any) -> Any:
        line = calling_line(script)
        # The subclass's own methods would be lost.
        if kind.__module__ not in patches.SHARDED_OPTIMIZER.modules:
            raise ScriptError(
                f"{line}: {kind.__name__} is a subclass of {NAME}, which is not supported",
                hint="derive it from the optimizer that it wraps, or use that one directly",
                code=Code.UNSUPPORTED_FEATURE,
            )
        return ordinary_optimizer(line, warn, *arguments, **options)

    def patch(_module: str) -> None:
        # `__new__` returns an object of another class, so the original `__init__` does not run.
        patches.SHARDED_OPTIMIZER.replace(new)

    ImportWatch(patches.SHARDED_OPTIMIZER.modules, patch).start()


def ordinary_optimizer(
    line: str,
    warn: Warn,
    /,
    params: Any,
    optimizer_class: Any,
    process_group: Any = None,
    parameters_as_bucket_view: bool = False,
    overlap_with_ddp: bool = False,
    **defaults: Any,
) -> Any:
    """Takes the arguments of the original's constructor, which the script calls in `line`."""
    ordinary = getattr(optimizer_class, "__name__", "optimizer_class")
    if overlap_with_ddp:
        raise ScriptError(
            f"{line}: {NAME} with overlap_with_ddp is not supported",
            hint="remove that option and the communication hook, and call step() after backward()",
            code=Code.UNSUPPORTED_FEATURE,
        )
    optimizer = optimizer_class(params, **defaults)
    # Scripts call this before they save the state, which is already complete.
    optimizer.consolidate_state_dict = consolidate_nothing
    warn(
        Code.MACHINE_RESOURCES,
        f"{line}: {NAME} runs as a plain {ordinary}, so it saves no memory. Each rank keeps the "
        "whole state of the optimizer, so that the job can survive the loss of a worker",
        f"to silence this warning, use {ordinary} directly",
    )
    return optimizer


def consolidate_nothing(to: int = 0) -> None:
    """Stands in for `consolidate_state_dict`."""

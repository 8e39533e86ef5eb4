"""Lets a script call `torch.distributed` even though `python.ranks` is off, and refuses a
call that then means something else than under DDP.

Each data shard (a fixed part of a batch) runs in a world of size 1, however many workers there are.
A collective therefore sees only that shard, not the whole batch.
"""

import contextlib
import functools
import inspect
import os
import re
import traceback
import types
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import torch

from convoy_worker import patches
from convoy_worker.process.job_code import is_job_code
from convoy_worker.script.call_graph import CallGraph, mentions
from convoy_worker.script.refusals import Refuse
from convoy_worker.script.script import Script

WORLD_SIZE = "get_world_size"
RANK = "get_rank"
RANK_CALL = re.compile(rf"(\w+\.)*{RANK}")
MAX_REPORTED_CALLS = 10
# The first folds a traced call into a constant, and the second runs it as a node of the graph.
TRACER_MODULES = ("torch._dynamo.variables", "torch._dynamo.utils")


def join_world_of_one() -> None:
    """Initializes `torch.distributed` with this process as its only rank."""
    if torch.distributed.is_available():
        os.environ["GLOO_SOCKET_IFNAME"] = "lo"
        torch.distributed.init_process_group(
            "gloo", store=torch.distributed.HashStore(), rank=0, world_size=1
        )


class CollectiveCheck:
    def __init__(self, script: Path, data_shards: int, refuse: Refuse) -> None:
        """Wraps the collectives. Call before importing the script, which may import them."""
        self.script = script
        self.data_shards = data_shards
        self.refuse = refuse
        self.is_in_loss = False
        self.reported: set[str] = set()
        self.undo = contextlib.ExitStack()
        # With a single shard, the shard is the whole batch, so there is nothing to refuse.
        if data_shards > 1 and torch.distributed.is_available():
            for patch in (patches.COLLECTIVES, patches.WORLD_SIZE, patches.RANK):
                self.undo.enter_context(patch.wrap(self.watched))

    def watched(self, name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        """Wraps `function`, so that each call is first passed to `note_call`."""

        def note_call() -> None:
            self.note_call(name)

        # Makes torch.compile call `note_call` once while tracing, without a graph break. This is
        # what `torch.compiler.assume_constant_result` does, but that would import the compiler
        # before the script has configured it.
        vars(note_call)["_dynamo_marked_constant"] = True

        @functools.wraps(function)
        def wrapper(*arguments: Any, **options: Any) -> Any:
            note_call()
            return function(*arguments, **options)

        return wrapper

    @contextlib.contextmanager
    def in_loss(self) -> Iterator[None]:
        self.is_in_loss = True
        try:
            yield
        finally:
            self.is_in_loss = False

    def note_call(self, name: str) -> None:
        """Refuses a call of `name`. Ignores calls that libraries make outside the loss, and
        torch's own calls of `get_world_size` and `get_rank`.
        """
        if len(self.reported) >= MAX_REPORTED_CALLS or self.data_shards == 1:
            return
        # The frames are innermost first. `callers[0]` is the code that made the call, and `own` is
        # the nearest frame of the job's own code.
        stack = [
            frame
            for frame, _ in traceback.walk_stack(inspect.currentframe())
            if package_of(frame) != "convoy_worker"
        ]
        is_from_torch = bool(stack) and package_of(stack[0]) == "torch"
        if name.endswith("barrier") or (is_from_torch and name == WORLD_SIZE):
            return
        if is_from_torch and name == RANK and not is_tracer(stack[0]):
            return
        callers = [frame for frame in stack if package_of(frame) not in ("torch", "contextlib")]
        own = next(
            (frame for frame in callers if is_job_code(frame.f_code.co_filename, self.script)), None
        )
        if not callers or not (self.is_in_loss or own is callers[0]):
            return
        if own:
            file = os.path.relpath(own.f_code.co_filename, self.script.parent)
            caller = f"{file}:{own.f_lineno}"
            if own is not callers[0]:
                caller += f" (through {package_of(callers[0])})"
        else:
            caller = package_of(callers[0])
        if name == RANK:
            if self.is_in_loss and own is callers[0]:
                self.refuse_rank(caller)
            return
        what_changes = self.describe(name, caller)
        self.reported.add(what_changes)
        cure = "if the result needs the whole batch, set python.ranks = true"
        self.refuse("collectives", what_changes, cure)

    def find_rank_calls(self, script: Script) -> None:
        """Finds the calls that `loss` makes only in some steps, such as those in which it logs."""
        if self.data_shards == 1 or not mentions(script, RANK):
            return
        graph = CallGraph(script)
        losses = [function for function in graph.functions if function.name == "loss"]
        for line, _ in graph.find_calls(losses, RANK_CALL):
            self.refuse_rank(line)

    def refuse_rank(self, caller: str) -> None:
        self.refuse(
            "global_rank",
            f"{RANK}() in {caller} is 0 for all {self.data_shards} data shards",
            "to give each shard a rank of its own, set python.ranks = true",
        )

    def describe(self, name: str, caller: str) -> str:
        effect = "returns 1, so code that depends on it sees" if name == WORLD_SIZE else "sees"
        return (
            f"{name}() in {caller} {effect} only one of the {self.data_shards} data shards, not the"
            " whole batch"
        )


def is_tracer(frame: types.FrameType) -> bool:
    """Whether this is the part of torch.compile that makes a call for the code that it traces."""
    return str(frame.f_globals.get("__name__")).startswith(TRACER_MODULES)


def package_of(frame: types.FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]

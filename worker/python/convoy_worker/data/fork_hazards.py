"""Refuses objects in a dataset, such as process pools and video readers, that stop working when
the data loader processes inherit them through `fork`.
"""

import ast
import re
from typing import Any

from convoy_worker.objects.attributes import Attributes, container_of
from convoy_worker.process.errors import list_names
from convoy_worker.script.call_graph import LAMBDA, CallGraph, name_of
from convoy_worker.script.script import Script

# These types read a pipe or need threads, which don't survive a fork. They are listed by name to
# avoid importing them.
UNSAFE_TYPES = frozenset(
    {
        "concurrent.futures.process.ProcessPoolExecutor",
        "concurrent.futures.thread.ThreadPoolExecutor",
        "cv2.VideoCapture",
        "decord.video_reader.VideoReader",
        "multiprocessing.pool.Pool",
        "subprocess.Popen",
    }
)
# The functions that a loader may run although the job's code never names them.
LOADER_FUNCTION = re.compile(
    r"__(getitems?|iter|next|call)__|forward|set_epoch|apply\w*|\w*(collate|decode|transform)\w*"
)


def refuse_fork_hazards(roots: dict[str, Any], script: Script) -> None:
    """`roots` are the datasets. Call this before any sample is read."""
    paths = unsafe_paths(Attributes(roots))
    modules = script.modules()
    if global_paths := unsafe_paths(Attributes({}, modules)):
        used = names_that_loaders_use(script)
        variables = {f"{module.__name__}.{name}" for module in modules for name in used}
        for path in global_paths:
            if any(f"{path}.".startswith((f"{name}.", f"{name}[")) for name in variables):
                paths.append(path)
    if paths:
        script.refuse_unless_accepted(
            "forked_objects",
            f"{list_names(paths)} can't be shared by forked data loader processes, which may hang "
            "or get each other's samples",
            "create pools, subprocesses and video readers lazily in __getitem__",
        )


def unsafe_paths(attributes: Attributes) -> list[str]:
    return [container_of(path) for path, value in attributes.walk() if is_unsafe(value)]


def names_that_loaders_use(script: Script) -> set[str]:
    """Any function that the script passes around may be a transform."""
    graph = CallGraph(script)
    passed = graph.passed_names() - script.functions.keys() | {LAMBDA}
    starts = [
        function
        for function in graph.functions
        if function.name in passed or LOADER_FUNCTION.fullmatch(function.name)
    ]
    reached = graph.reached_from(starts)
    return {name_of(node) for function in reached for node in ast.walk(function.node)} - {""}


def is_unsafe(value: Any) -> bool:
    names = {f"{kind.__module__}.{kind.__qualname__}" for kind in type(value).__mro__}
    if "subprocess.Popen" in names:
        return value.stdout is not None and not value.stdout.closed and value.poll() is None
    # A pool or executor that is already shut down was only used to prepare the data, and is
    # harmless.
    return bool(names & UNSAFE_TYPES) and not is_closed(value)


def is_closed(value: Any) -> bool:
    has_shut_down = getattr(value, "_shutdown", False) or getattr(value, "_shutdown_thread", False)
    return bool(has_shut_down) or getattr(value, "_state", None) in ("CLOSE", "TERMINATE")

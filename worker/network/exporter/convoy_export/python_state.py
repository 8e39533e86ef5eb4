"""Detects state that a model keeps in Python objects, which tracing would freeze at its current
value. The exporter takes a snapshot before and after running the model, and rejects the model if
a value changes and its code also reads that value.
"""

from __future__ import annotations

import collections
import contextlib
import itertools
import linecache
import operator
import pickle
import random
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from types import CodeType, FrameType, FunctionType, MethodType, ModuleType
from typing import Any

import torch
from torch import Tensor, nn

from .lines import is_ours, is_users, shown
from .problems import refuse

# How many levels of containers and objects below a layer are inspected. Deeper state is noticed
# only if it changes a result.
MAX_DEPTH = 5
# Items inspected per container. Its length is always compared.
MAX_ITEMS = 1000
# Attributes that every nn.Module has, such as its parameter dicts, which are not inspected.
INTERNAL = frozenset(vars(nn.Module())) - {"_forward_hooks", "_forward_pre_hooks"}
RANDOM = "Python's `random` or NumPy's generator"
RANDOM_NAMES = "random|uniform|choices?|sample|shuffle|randrange|gauss|betavariate"
CURE = (
    "store it with register_buffer(), update the buffer in place, and use torch.where instead of "
    "`if`"
)

# Maps (path of a value, name by which code refers to it) to a fingerprint of the value.
Snapshot = dict[tuple[str, str], Any]


def snapshot(module: nn.Module) -> Snapshot:
    """Fingerprints the attributes of all layers and their classes, and the globals and closures of
    the user's code.
    """
    layers = dict(module.named_modules(prefix="self"))
    seen = {id(one) for one in (*layers.values(), *module.parameters(), *module.buffers())}
    numpy = sys.modules.get("numpy.random")
    found: Snapshot = {
        (RANDOM, RANDOM_NAMES): (random.getstate(), numpy and pickle.dumps(numpy.get_state()))
    }
    # A breadth-first search over (path, name, value, depth).
    pending: collections.deque[tuple[str, str, Any, int]] = collections.deque()
    for path, layer in layers.items():
        pending += [
            (f"{path}.{name}", name, value, 0)
            for name, value in vars(layer).items()
            if name not in INTERNAL
        ]
        pending += [
            (kind.__name__, kind.__name__, kind, 0)
            for kind in type(layer).__mro__
            if is_users_class(kind)
        ]
    pending.append(("", "", sys.modules.get("convoy_network"), 0))
    while pending:
        path, name, value, depth = pending.popleft()
        if isinstance(value, (bool, int, float, str, bytes, type(None))):
            found[path, name] = repr(value)
        elif id(value) not in seen and depth <= MAX_DEPTH:
            seen.add(id(value))
            # Some objects can't be inspected, such as `random.SystemRandom` or a lazily imported
            # module.
            with contextlib.suppress(Exception):
                found[path, name] = fingerprint(value)
                pending += [
                    (*member, depth + 1)
                    for member in itertools.islice(members(path, name, value), MAX_ITEMS)
                ]
    return found


def is_users_class(kind: type) -> bool:
    return is_users(getattr(sys.modules.get(kind.__module__), "__file__", None) or "<built in>")


def fingerprint(value: Any) -> Any:
    """A cheap summary that changes when the state of `value` does; None for other types."""
    if isinstance(value, Tensor):
        is_plain = type(value) is Tensor and value.layout == torch.strided and value.is_cpu
        return (
            hash(repr(value.detach().flatten()[:: 1 + value.numel() // MAX_ITEMS].tolist()))
            if is_plain
            else None
        )
    if isinstance(value, (list, tuple, dict, set, collections.deque)):
        return len(value)
    if isinstance(value, itertools.count):
        return repr(value)
    if isinstance(value, torch.Generator):
        return value.get_state().tolist()
    if (
        isinstance(value, random.Random)
        or type(value).__module__.startswith("numpy")
        and not callable(value)
    ):
        return hash(pickle.dumps(value))
    if isinstance(value, Iterator):
        frame = getattr(value, "gi_frame", None)
        return repr(frame.f_locals) if frame else operator.length_hint(value)
    return None


def members(path: str, name: str, value: Any) -> Iterable[tuple[str, str, Any]]:
    """The objects that `value` refers to, as (path, name, object). Skips library code."""
    if isinstance(value, dict):
        return ((f"{path}[{key!r}]", name, item) for key, item in value.items())
    if isinstance(value, (list, tuple, collections.deque)):
        return ((f"{path}[{index}]", name, item) for index, item in enumerate(value))
    if isinstance(value, MethodType):
        return [(path, name, value.__self__)]
    own: dict[str, Any] = dict(getattr(value, "__dict__", {}))
    if isinstance(value, FunctionType):
        if not is_users(value.__code__.co_filename):
            return []
        own |= {
            free: cell.cell_contents
            for free, cell in zip(value.__code__.co_freevars, value.__closure__ or (), strict=True)
            if "empty" not in repr(cell)
        }
        own[value.__globals__["__name__"].removeprefix("convoy_network")] = sys.modules.get(
            value.__module__
        )
    elif isinstance(value, ModuleType):
        path, own = "", own if is_users(own.get("__file__") or "<built in>") else {}
    elif isinstance(value, type) and not is_users_class(value):
        return []
    return (
        (f"{path}.{key}".lstrip("."), key, item)
        for key, item in own.items()
        if not key.startswith("__")
    )


def changes(before: Snapshot, after: Snapshot) -> list[tuple[str, str]]:
    return [key for key, value in after.items() if key not in before or before[key] != value]


def executed(passes: Iterable[Callable[[], Any]]) -> list[CodeType]:
    """Runs the passes under a profiler, and returns the functions that they call."""
    found: dict[CodeType, None] = {}

    def record(frame: FrameType, _event: str, _argument: Any) -> None:
        found[frame.f_code] = None

    previous = sys.getprofile()
    sys.setprofile(record)
    try:
        for run in passes:
            run()
    finally:
        sys.setprofile(previous)
    return [code for code in found if not is_ours(code.co_filename)]


def mentions(name: str, functions: list[CodeType]) -> tuple[list[str], list[str]]:
    """Searches the source of `functions` for the variable `name`. Returns the lines that only
    update it, and the lines that use it. Lines of the user's code come first in both lists.
    """
    pattern = name if name == RANDOM_NAMES else re.escape(name)
    word = re.compile(rf"\b({pattern})\b")
    # Matches a statement such as `self.name += 1`, `name[i] = x` or `self.name.append(x)`.
    update = re.compile(
        r"(if"
        rf" self\.training:\s*)?[\w.\[\]]*{word.pattern}(\[.*?\])*"
        r"\s*([-+*/]?=(?!=)|\.(append|extend|add|update|\w+_)\()[^;]*$"
    )
    updates: list[str] = []
    uses: list[str] = []
    for code in sorted(functions, key=lambda code: not is_users(code.co_filename)):
        if not any(word.fullmatch(one) for one in code.co_names + code.co_freevars):
            continue
        for number in sorted({line for _, _, line in code.co_lines() if line}):
            text = linecache.getline(code.co_filename, number).partition("#")[0].strip()
            if word.search(text) or not text:
                (updates if update.match(text) else uses).append(shown(code.co_filename, number))
    return updates, uses


def refuse_if_used(changed: list[tuple[str, str]], functions: list[CodeType]) -> None:
    """Rejects the model if it reads a changed value. Write-only state, such as a call counter, is
    allowed.
    """
    for path, name in changed:
        if path == RANDOM:
            # Only check the user's code, because libraries draw random numbers even for disabled
            # options. The `bits` module detects library draws that affect the result.
            for line in mentions(name, [code for code in functions if is_users(code.co_filename)])[
                1
            ]:
                refuse(
                    f"{line}the model draws from {RANDOM}, which can't be exported: draw random "
                    "numbers with torch"
                )
            continue
        updates, uses = mentions(name, functions)
        if uses:
            refuse(
                f"{(updates or uses)[0]}{path} changes from step to step, but Python state can't be"
                f" exported: {CURE}"
            )

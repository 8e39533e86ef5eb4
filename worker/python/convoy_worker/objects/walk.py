"""The walk over a user's objects, and the two ways to list an object's children.

A *path* leads to an object from a named root, such as `model.layers[0].scale`. It has no addresses
or ids, so it is the same in every process.

- `references` lists all from which an object can be rebuilt, for saving and copying it.
- `members` lists what a user would write, for comparing objects and naming them in messages.

**Invariant:** neither may change a path or the order, since an object gets the first path found.
Stored states contain the paths of `references`, and seeds are derived from those of `members`.
"""

import functools
import math
import types
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.data import ConcatDataset

from convoy_worker.objects.contents import attributes_of, leaves_of, parts_of, read
from convoy_worker.objects.kinds import (
    COLLECTIONS,
    PLAIN,
    Kind,
    is_job_class,
    is_job_file,
    is_value_class,
)

# A longer container is taken for data, such as a list of files, and its items are no `references`.
MAX_ITEMS = 4096
# A dataset may hold millions of entries, so only the first of a container are its `members`.
MAX_ENTRIES = 256
# The attributes that every `nn.Module` has, such as `_parameters` and `training`.
MODULE_INTERNALS = frozenset(vars(nn.Module()))

# Objects with their paths.
Children = list[tuple[str, Any]]


class Walk:
    """Visits objects breadth first. Later runs skip what earlier ones have found."""

    def __init__(self, children: Callable[[str, Any], Children]) -> None:
        """`children` is called once for each object, with its path."""
        self.children = children
        # All three are keyed by id. Holding the objects keeps their ids from being reused.
        self.objects: dict[int, Any] = {}
        self.paths: dict[int, str] = {}
        # The ids of the objects that refer to each object, in the order found.
        self.parents: dict[int, list[int]] = {}

    def run(
        self, starts: Iterable[tuple[str, Any]], parent: int = 0, limit: float = math.inf
    ) -> Iterator[tuple[str, Any]]:
        """Yields each object once, but values under all their paths, since equal ones are often
        the same object. It follows at most `limit` references.
        """
        queue = deque((path, start, parent) for path, start in starts)
        while queue and limit > 0:
            path, value, parent = queue.popleft()
            limit -= 1
            if is_value_class(type(value)):
                yield path, value
                continue
            self.parents.setdefault(id(value), []).append(parent)
            if id(value) not in self.objects:
                self.objects[id(value)] = value
                self.paths[id(value)] = path
                yield path, value
                queue.extend((*child, id(value)) for child in self.children(path, value))

    def ancestors(self, keys: Iterable[int], passes: Callable[[int], bool]) -> list[int]:
        """The ids of the objects that lead to those in `keys`, directly or through objects for
        whose ids `passes` holds.
        """
        found: dict[int, None] = {}
        pending = list(keys)
        while pending:
            for parent in self.parents.get(pending.pop(), ()):
                if parent and parent not in found:
                    found[parent] = None
                    if passes(parent):
                        pending.append(parent)
        return list(found)


def references(path: str, value: Any, kind: Kind) -> Children:
    if kind is Kind.COMPOSITE:
        parts = parts_of(value)
        return indexed(path, parts) if len(parts) <= MAX_ITEMS else []
    if kind is Kind.FUNCTION:
        children = named(path, own_cells(value))
        if is_job_file(value.__code__.co_filename):
            children.append((f"{path}.__defaults__", value.__defaults__))
            children += named(path, value.__kwdefaults__ or {})
        return children
    if kind is not Kind.HOLDER:
        return []
    attributes, items = read(value)
    children = named(path, attributes)
    if not issubclass(type(value), dict):
        return children + indexed(path, items) if len(items) <= MAX_ITEMS else children
    if len(items) <= 2 * MAX_ITEMS:
        for index, (key, item) in enumerate(zip(items[::2], items[1::2], strict=True)):
            children.append((f"{path}[{key if type(key) is str else index!r}]", item))
            children.append((f"{path}.keys()[{index}]", key))
    return children


def members(path: str, value: Any, max_entries: int = MAX_ENTRIES) -> Children:
    """Unlike `references`, this sees through proxies."""
    if isinstance(value, dict):
        children = []
        for index, (key, item) in enumerate(islice(dict.items(value), max_entries)):
            # The repr of other keys may contain an address.
            children.append((f"{path}[{key if isinstance(key, PLAIN) else index!r}]", item))
        return children
    if isinstance(value, COLLECTIONS):
        return indexed(path, islice(value, max_entries))
    if isinstance(value, functools.partial):
        return named(path, {"func": value.func, "args": value.args, "keywords": value.keywords})
    if isinstance(value, types.MethodType | types.BuiltinMethodType):
        return [(f"{path}.__self__", value.__self__)]
    inner = []
    if isinstance(value, ConcatDataset):
        # However many parts there are, each may have its own random generator.
        inner = indexed(f"{path}.datasets", value.datasets)
    elif isinstance(value, nn.Module):
        inner = named(path, dict(value._modules.items()))
    elif isinstance(value, types.FunctionType):
        for name, cell in cells_of(value).items():
            inner += [(f"{path}.{name}", content) for content in attributes_of(cell).values()]
        inner.append((f"{path}.__defaults__", value.__defaults__))
    return inner + named(path, own_attributes(value))


def named(path: str, attributes: dict[str, Any]) -> Children:
    return [(f"{path}.{name}", child) for name, child in attributes.items()]


def indexed(path: str, items: Iterable[Any]) -> Children:
    return [(f"{path}[{index}]", item) for index, item in enumerate(items)]


def own_attributes(value: Any) -> dict[str, Any]:
    """The entries of `__dict__`, without those that Python or `nn.Module` maintain."""
    if isinstance(value, nn.Module):
        return {name: item for name, item in vars(value).items() if not is_internal(value, name)}
    attributes = dict(vars(value)) if type(value).__dictoffset__ else {}
    return {name: item for name, item in attributes.items() if not str(name).startswith("__")}


def is_internal(module: nn.Module, name: str) -> bool:
    """Spectral norm, weight norm and pruning compute a weight anew in each forward pass."""
    sources = module._parameters if module._forward_pre_hooks else ()
    return name in MODULE_INTERNALS or f"{name}_orig" in sources or f"{name}_g" in sources


def cells_of(function: types.FunctionType) -> dict[str, types.CellType]:
    return dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))


def own_cells(function: types.FunctionType) -> dict[str, types.CellType]:
    """The cells of a closure that belong to the job. A library's others hold its own caches."""
    cells = cells_of(function)
    if is_job_file(function.__code__.co_filename):
        return {name: cell for name, cell in cells.items() if name != "__class__"}
    return {name: cell for name, cell in cells.items() if leads_to_job(cell)}


def leads_to_job(cell: types.CellType) -> bool:
    classes = map(type, leaves_of(tuple(attributes_of(cell).values())))
    owned = (types.FunctionType, nn.Module, Tensor, torch.optim.Optimizer)
    return any(issubclass(cls, owned) or is_job_class(cls) for cls in classes)

"""Lists the *originals*: the objects that are reachable from some roots after `setup()`. Every new
rank has them too, so a saved state refers to them by *path*, such as `model.head.dropout`.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sized
from itertools import chain
from operator import is_
from typing import Any, NamedTuple

from torch import Tensor, nn

from convoy_worker.objects import kinds
from convoy_worker.objects.contents import Contents, read, slots_of
from convoy_worker.objects.fingerprints import MAX_ENTRIES, Fingerprint
from convoy_worker.objects.kinds import Kind, kind_of
from convoy_worker.objects.walk import MAX_ITEMS, MODULE_INTERNALS, Children, Walk, references

# The holders that are compared at once. Only a chunk that differs is compared one by one.
CHUNK_LENGTH = 64
# A larger array is taken for data, unless it has the size of one of the model's tensors.
MAX_ARRAY_BYTES = 64 << 20
# The attributes of a module that hold hooks. Their keys come from a counter of the process.
HOOK_DICTS = [name for name, value in vars(nn.Module()).items() if "_hooks" in name and value == {}]
# torch.compile leaves such attributes on the tensors of whichever rank it compiles first.
COMPILER_MARKS = ("_dynamo", "_torchdynamo")
SUBMODULE = re.compile(r"\._modules\['([^']*)'\]$")


class TensorAttributes:
    """A holder that shares the attributes of a parameter, on which a script may keep a mask."""

    def __init__(self, tensor: Tensor) -> None:
        self.__dict__ = vars(tensor)


class Watch:
    """Finds out, without a loop in Python, whether holders still refer to the same objects."""

    def __init__(self, holders: list[Any]) -> None:
        # Only these can get another class or another `__dict__`.
        self.instances = [holder for holder in holders if type(holder) not in kinds.NATIVE_BASES]
        self.with_dict = [holder for holder in self.instances if type(holder).__dictoffset__]
        views = list(chain.from_iterable(map(views_of, holders)))
        # Most are a module's empty dicts of hooks, of which only the length can change.
        self.sized = [group[0] for group in views]
        self.filled = [view for group in views for view in group if view]
        self.lengths = list(map(len, self.sized))
        self.objects = list(self.current_objects())

    def current_objects(self) -> Iterable[Any]:
        return chain(map(type, self.instances), map(vars, self.with_dict), *self.filled)

    def is_unchanged(self) -> bool:
        has_same_lengths = list(map(len, self.sized)) == self.lengths
        return has_same_lengths and all(map(is_, self.current_objects(), self.objects))


def views_of(holder: Any) -> Iterator[list[Any]]:
    """Collections that follow the changes of `holder`, in groups of equal length."""
    if type(holder).__dictoffset__:
        yield [dict.keys(vars(holder)), dict.values(vars(holder))]
    base = kinds.native_base(type(holder))
    if issubclass(base, dict):
        yield [base.keys(holder), base.values(holder)]
    elif hasattr(base, "__iter__"):
        yield [holder]


class Node:
    """An original holder, with its initial contents."""

    def __init__(self, path: str, holder: Any) -> None:
        self.path = path
        self.holder = holder
        self.cls: type = type(holder)
        self.initial: Contents = read(holder)
        self.watch = Watch([holder])
        # The attributes that are neither saved nor restored.
        self.ignored: set[str] = set()

    def ignores(self, attribute: str) -> bool:
        return attribute in self.ignored or attribute.startswith(COMPILER_MARKS)


class Scope(NamedTuple):
    """Where the search for originals starts and ends. The dicts are keyed by path."""

    roots: dict[str, Any]
    # These are not searched.
    constants: dict[str, Any]
    # Neither are these, which all ranks share. Their paths apply only if the search finds none.
    shared: dict[str, Any]
    # The paths of attributes that are neither saved nor restored.
    ignored: frozenset[str]


class Baseline:
    def __init__(self, scope: Scope, members: list[Tensor]) -> None:
        """`members` are the model's parameters and buffers."""
        self.objects: dict[str, Any] = {}
        # The path of each original, by its id.
        self.paths: dict[int, str] = {}
        self.nodes: dict[str, Node] = {}
        # The path of each node, by the id of the object whose contents it has.
        self.node_paths: dict[int, str] = {}
        # The tensors and NumPy arrays.
        self.arrays: dict[str, Any] = {}
        self.generators: dict[str, Any] = {}
        # The objects that can't be saved, and therefore must not change.
        self.opaque: dict[str, Any] = {}
        # The ids of the dicts of hooks, and a number for each key in them.
        self.hook_dicts: set[int] = set()
        self.hook_numbers: dict[int, int] = {}
        self.ignored = scope.ignored
        self.shared_ids = set(map(id, scope.shared.values()))
        self.member_sizes = {member.numel() for member in members}
        # Name all of these first, so that no path depends on which root is searched first.
        roots = {path: root for path, root in scope.roots.items() if self.add_name(path, root)}
        for path, constant in scope.constants.items():
            self.add_name(path, constant)
        walk = Walk(self.visit)
        for path, root in roots.items():
            kind = Kind.HOLDER if kinds.native_base(type(root)) else kind_of(root)
            for found_path, value in walk.run(self.enter(path, root, kind), id(root)):
                # A class that was defined inside a function can't be found by its name.
                self.add_name(f"{found_path}.__class__", type(value))
        # For each array, the paths of the nodes that refer to it.
        self.holders = {path: self.nodes_above(walk, array) for path, array in self.arrays.items()}
        for path, value in scope.shared.items():
            self.add_name(f"shared {path}", value)
        # A `Watch` sees no slots.
        self.unwatched = [node for node in self.nodes.values() if slots_of(node.cls)]
        watched = [node for node in self.nodes.values() if not slots_of(node.cls)]
        self.chunks: list[tuple[Watch, list[Node]]] = []
        for start in range(0, len(watched), CHUNK_LENGTH):
            chunk = watched[start : start + CHUNK_LENGTH]
            self.chunks.append((Watch([node.holder for node in chunk]), chunk))

    def add_name(self, path: str, value: Any) -> bool:
        """Returns False if `value` has a path already, or needs none."""
        if id(value) in self.paths or kind_of(value) in (Kind.VALUE, Kind.COMPOSITE):
            return False
        while path in self.objects:
            path += "'"
        self.objects[path] = value
        self.paths[id(value)] = path
        return True

    def nodes_above(self, walk: Walk, array: Any) -> list[str]:
        ancestors = walk.ancestors([id(array)], lambda key: key not in self.node_paths)
        return [self.node_paths[key] for key in ancestors if key in self.node_paths]

    def visit(self, path: str, value: Any) -> Children:
        kind = kind_of(value)
        if kind is Kind.COMPOSITE:
            return self.enter(path, value, kind)
        is_new = self.add_name(path, value) and id(value) not in self.shared_ids
        path = self.paths[id(value)]
        children = self.enter(path, value, kind) if is_new else []
        if kind is Kind.GENERATOR:
            self.generators[path] = value
        elif kind in (Kind.ARRAY, Kind.OPAQUE) and path not in self.arrays:
            self.add_opaque(path, value)
        return children

    def enter(self, path: str, value: Any, kind: Kind) -> Children:
        """Records an original whose contents are saved, and returns the objects to visit next."""
        if kind is Kind.HOLDER:
            self.add_node(path, value)
            self.node_paths[id(value)] = path
        elif kind is Kind.ARRAY and not is_data(value, self.member_sizes, MAX_ARRAY_BYTES):
            self.arrays[path] = value
            if isinstance(value, nn.Parameter):
                self.node_paths[id(value)] = f"{path}.__dict__"
                return self.enter(f"{path}.__dict__", TensorAttributes(value), Kind.HOLDER)
        children = references(path, value, kind)
        if issubclass(type(value), set | frozenset):
            # Its order differs between ranks, so it can't give paths to its members. Those that get
            # no path elsewhere must not change.
            members = tuple(child for _, child in children if kind_of(child) is not Kind.VALUE)
            if members:
                self.add_opaque(f"{path}[...]", members)
            return []
        followed = [child for child in children if child[0] not in self.ignored]
        return [(SUBMODULE.sub(r".\1", child_path), child) for child_path, child in followed]

    def add_node(self, path: str, holder: Any) -> None:
        node = self.nodes[path] = Node(path, holder)
        self.add_name(f"{path}.__class__", node.cls)
        for name in self.ignored:
            if name.rpartition(".")[0] == path:
                node.ignored.add(name.rpartition(".")[2])
        if issubclass(node.cls, nn.Module):
            for hooks in hook_dicts_of(holder):
                self.hook_dicts.add(id(hooks))
                for key in hooks:
                    self.hook_numbers.setdefault(key, len(self.hook_numbers))
        if node.initial.items and len(holder) > MAX_ITEMS:
            # The items get no paths, so notice at least if the first of them change.
            self.add_opaque(f"{path}[...]", tuple(node.initial.items[:MAX_ENTRIES]))

    def add_opaque(self, path: str, value: Any) -> None:
        if not kinds.is_log(value):
            self.opaque[path] = value

    def touched_nodes(self) -> list[Node]:
        """The nodes that may have changed. Those that refer to equal values may be among them."""
        touched = list(self.unwatched)
        for watch, nodes in self.chunks:
            if not watch.is_unchanged():
                touched += [node for node in nodes if not node.watch.is_unchanged()]
        return touched

    def fingerprint(self, path: str) -> list[object]:
        """Changes with the opaque object at `path`, as far as that can be seen."""
        value = self.opaque[path]

        def is_saved(part: Any) -> bool:
            return id(part) in self.paths and self.paths[id(part)] not in self.opaque

        fingerprint = Fingerprint(value, is_saved)
        is_table = isinstance(value, Sized) and kinds.is_from(type(value), kinds.TABLE_PACKAGES)
        return [fingerprint.positions, fingerprint.contents, len(value) if is_table else None]


def is_data(array: Any, member_sizes: Collection[int], max_bytes: int) -> bool:
    """Whether `array` is too large for a step's state, and no copy of a weight either."""
    if isinstance(array, nn.Parameter) or array.nbytes <= max_bytes:
        return False
    return array.nbytes // array.itemsize not in member_sizes


def hook_dicts_of(module: nn.Module) -> list[dict[int, Any]]:
    attributes = vars(module)
    return [attributes[name] for name in HOOK_DICTS if name in attributes]


def is_default_internal(name: str, value: Any) -> bool:
    """Whether a new `nn.Module` has this attribute with an equal value."""
    is_empty = value is None or (isinstance(value, dict | set) and not value)
    return is_empty and name in MODULE_INTERNALS

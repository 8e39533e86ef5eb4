"""Lists the *originals*: the objects that are reachable from some roots after `setup()`. Every new
rank has them too, so a saved state refers to them by *path*, such as `model.head.dropout`.
"""

import re
from collections import deque
from collections.abc import Collection, Iterable, Sized
from itertools import chain
from operator import is_
from typing import Any, NamedTuple

from torch import Tensor, nn

from convoy_worker.ranks.tracking import kinds
from convoy_worker.ranks.tracking.kinds import Contents, Kind, kind_of
from convoy_worker.script.attributes import MODULE_INTERNALS
from convoy_worker.script.fingerprints import MAX_ENTRIES, Fingerprint, slots_of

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
        self.holders = holders
        self.with_dict = [holder for holder in holders if type(holder).__dictoffset__]
        # These follow the changes of the holders.
        self.views: list[Any] = []
        for holder in self.with_dict:
            self.views += [dict.keys(vars(holder)), dict.values(vars(holder))]
        for holder in holders:
            base = kinds.native_base(type(holder))
            if issubclass(base, dict):
                self.views += [base.keys(holder), base.values(holder)]
            elif hasattr(base, "__iter__"):
                self.views.append(holder)
        self.lengths = list(map(len, self.views))
        self.objects = list(self.current_objects())

    def current_objects(self) -> Iterable[Any]:
        filled = filter(None, self.views)
        return chain(map(type, self.holders), map(vars, self.with_dict), *filled)

    def is_unchanged(self) -> bool:
        has_same_lengths = list(map(len, self.views)) == self.lengths
        return has_same_lengths and all(map(is_, self.current_objects(), self.objects))


class Node:
    """An original holder, with its initial contents."""

    def __init__(self, path: str, holder: Any) -> None:
        self.path = path
        self.holder = holder
        self.cls: type = type(holder)
        self.initial: Contents = kinds.read(holder)
        self.watch = Watch([holder])
        # The attributes that are neither saved nor restored.
        self.ignored: set[str] = set()

    def ignores(self, attribute: str) -> bool:
        return attribute in self.ignored or attribute.startswith(COMPILER_MARKS)

    def can_be_watched(self) -> bool:
        """A `Watch` sees neither slots nor the content of a cell."""
        return not slots_of(self.cls) and self.cls.__name__ != "cell"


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
        # The tensors and NumPy arrays, and for each the paths of the nodes that refer to it.
        self.arrays: dict[str, Any] = {}
        self.holders: dict[str, list[str]] = {}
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
        for path, root in roots.items():
            self.search(path, root)
        for path, value in scope.shared.items():
            self.add_name(f"shared {path}", value)
        self.unwatched = [node for node in self.nodes.values() if not node.can_be_watched()]
        watched = [node for node in self.nodes.values() if node.can_be_watched()]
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

    def search(self, path: str, root: Any) -> None:
        # Each entry has a path, the object there, and the path of the node that refers to it.
        is_holder = kinds.native_base(type(root))
        queue = deque(self.visit(path, root, Kind.HOLDER if is_holder else kind_of(root), path))
        while queue:
            path, value, holder = queue.popleft()
            kind = kind_of(value)
            # A class that was defined inside a function can't be found by its name.
            self.add_name(f"{path}.__class__", type(value))
            if kind is Kind.COMPOSITE:
                queue.extend(self.visit(path, value, kind, holder))
            elif self.add_name(path, value) and id(value) not in self.shared_ids:
                queue.extend(self.visit(self.paths[id(value)], value, kind, holder))
            if kind in (Kind.ARRAY, Kind.OPAQUE, Kind.GENERATOR):
                self.add_reference(self.paths[id(value)], kind, holder)

    def add_reference(self, path: str, kind: Kind, holder: str) -> None:
        """This also covers the constants that the search reaches."""
        if path in self.arrays:
            self.holders[path].append(holder)
        elif kind is Kind.GENERATOR:
            self.generators[path] = self.objects[path]
        else:
            self.add_opaque(path, self.objects[path])

    def visit(self, path: str, value: Any, kind: Kind, holder: str) -> list[tuple[str, Any, str]]:
        """Records a new original, and returns the entries for the objects that it refers to."""
        if kind is Kind.HOLDER:
            self.add_node(path, value)
            holder = path
        elif kind is Kind.ARRAY and not is_data(value, self.member_sizes, MAX_ARRAY_BYTES):
            self.arrays[path] = value
            self.holders[path] = []
            if isinstance(value, nn.Parameter):
                return self.visit(f"{path}.__dict__", TensorAttributes(value), Kind.HOLDER, holder)
        children = kinds.children_of(value, kind)
        if issubclass(type(value), set | frozenset):
            # Its order differs between ranks, so it can't give paths to its members. Those that get
            # no path elsewhere must not change.
            members = tuple(child for _, child in children if kind_of(child) is not Kind.VALUE)
            if members:
                self.add_opaque(f"{path}[...]", members)
            return []
        entries = []
        for suffix, child in children:
            if path + suffix not in self.ignored:
                entries.append((SUBMODULE.sub(r".\1", path + suffix), child, holder))
        return entries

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
        if node.initial.items and len(holder) > kinds.MAX_ITEMS:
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


def is_same(initial: Any, value: Any) -> bool:
    """Whether both are the same original, or equal values, which a restore can't tell apart."""
    if initial is value:
        return True
    if type(initial) is not type(value):
        return False
    kind = kinds.kind_of_class(type(value))
    if kind is Kind.COMPOSITE and not isinstance(value, frozenset):
        return are_same(kinds.parts_of(initial), kinds.parts_of(value))
    # Unlike `==`, this finds NaN equal to itself, and tells 0.0 from -0.0.
    if isinstance(value, float):
        return repr(initial) == repr(value)
    return kind in (Kind.VALUE, Kind.COMPOSITE) and bool(initial == value)


def are_same(initial: list[Any], values: list[Any]) -> bool:
    return len(initial) == len(values) and all(map(is_same, initial, values))

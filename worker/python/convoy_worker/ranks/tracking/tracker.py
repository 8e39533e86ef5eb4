"""An entry of a rank's state that saves all that steps change in some objects and in the model:
attributes and items at any depth, the data of tensors, and the objects that steps create.

Only differences from the end of `setup()` are saved, so that a fork gets its own settings. The data
of the model's parameters and buffers, and the state's optimizers, are left to `RankState`.
"""

import contextlib
import copy
import json
from collections.abc import Collection
from itertools import chain, filterfalse
from operator import attrgetter
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from convoy_worker.objects import kinds
from convoy_worker.objects.contents import Contents, has_same_items, is_same, leaves_of, read, write
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.ranks.originals import fill_tensor
from convoy_worker.ranks.private_parts import LARGE_BYTES
from convoy_worker.ranks.state_parts import has_own_state
from convoy_worker.ranks.tracking import names
from convoy_worker.ranks.tracking.arrays import MemoryOwners, read_array
from convoy_worker.ranks.tracking.baseline import Baseline, Node, Scope
from convoy_worker.ranks.tracking.decoding import ObjectDecoder, require
from convoy_worker.ranks.tracking.encoding import ObjectEncoder, Unstorable

# The tracker's key in the private part of a state.
TRACKED = "tracked"
UNSTORABLE_CURES = (
    "create it when the object that holds it is created, or in the hook setup()",
    "if a hook imports its package, import that at the top of the script instead",
    "if no later step needs it, keep it in a local variable",
)
OPAQUE_CURES = (
    "keep what changes in numbers, tensors or lists, such as an index instead of an iterator",
    "or create it in __init__() of a class with state_dict() and load_state_dict() that save it",
)
# Takes the place of the data of a tensor whose memory belongs to another.
ALIAS = "alias"
REGISTRIES = ("._parameters", "._buffers")
HOOKS_OF = attrgetter("_backward_hooks")


class Assignment(NamedTuple):
    node: Node
    contents: Contents


class Tracker:
    def __init__(self, scope: Scope) -> None:
        """`RankState` calls `start` after `setup()`."""
        self.scope = scope
        # The optimizers and schedulers in the latest state that steps have created.
        self.created: list[Any] = []
        # The paths of the attributes in which steps have put logs, such as progress bars or files.
        # Those are not saved, so a new rank lacks them.
        self.unsaved_logs: set[str] = set()

    def start(
        self, modules: dict[str, nn.Module], saved: dict[str, Any], members: list[Tensor]
    ) -> None:
        """`saved` are the other objects of the state, and `members` the tensors of `modules`."""
        names.job_modules()
        roots = modules | self.scope.roots
        for path, value in saved.items():
            # A scheduler's `state_dict` omits these functions, of which a new group needs one more.
            if isinstance(getattr(value, "lr_lambdas", None), list):
                roots[f"{path}.lr_lambdas"] = value.lr_lambdas
        self.optimizers = {
            path: value for path, value in saved.items() if hasattr(value, "param_groups")
        }
        constants = saved | self.groups() | self.scope.constants
        baseline = Baseline(self.scope._replace(roots=roots, constants=constants), members)
        self.baseline = baseline
        self.self_saving = [node for node in baseline.nodes.values() if self.leave_to_itself(node)]
        self.fingerprints = {path: baseline.fingerprint(path) for path in baseline.opaque}
        # A small array outside modules is often a setting, so it is saved only once it has changed.
        self.initial_arrays = {
            path: copy_of(array)
            for path, array in baseline.arrays.items()
            if array.nbytes < LARGE_BYTES and not path.rpartition("[")[0].endswith(REGISTRIES)
        }
        self.array_holders = set(chain.from_iterable(baseline.holders.values()))
        self.saved_arrays: Collection[str] = ()
        self.parameters = [member for member in members if isinstance(member, nn.Parameter)]
        self.hook_counts = self.count_hooks()

    def groups(self) -> dict[str, Any]:
        return {
            f"{path}.param_groups[{index}]": group
            for path, optimizer in self.optimizers.items()
            for index, group in enumerate(optimizer.param_groups)
        }

    def leave_to_itself(self, node: Node) -> bool:
        """Lets an object's own `state_dict` save its opaque attributes, if it has both."""
        paths = {
            name: self.baseline.paths[id(value)]
            for name, value in node.initial.attributes.items()
            if self.baseline.paths.get(id(value)) in self.baseline.opaque
        }
        if not paths or isinstance(node.holder, nn.Module) or not has_own_state(node.holder):
            return False
        if not node.holder.state_dict():
            return False
        node.ignored.update(paths)
        for path in paths.values():
            self.baseline.opaque.pop(path, None)
        return True

    def count_hooks(self) -> list[int]:
        return [len(hooks) if hooks else 0 for hooks in map(HOOKS_OF, self.parameters)]

    def watching(self) -> contextlib.AbstractContextManager[None]:
        """A context around one step, for subclasses."""
        return contextlib.nullcontext()

    def holds(self, value: Any) -> bool:
        """Whether the optimizer `value` is saved here."""
        return id(value) in self.baseline.paths or any(value is new for new in self.created)

    def describe(self, members: list[Tensor]) -> dict[str, Any]:
        """`members` are the model's present parameters and buffers."""
        self.refuse_unsaved_changes()
        owners = MemoryOwners(self.baseline.arrays.values(), members)
        described = self.describe_with(ObjectEncoder(self.baseline, members, owners))
        if owners.has_missed_slice:
            return self.describe_with(ObjectEncoder(self.baseline, members, owners))
        return described

    def describe_with(self, encoder: ObjectEncoder) -> dict[str, Any]:
        encoder.external = {id(group): name for name, group in self.groups().items()}
        changes = {}
        for node in self.baseline.touched_nodes():
            if change := self.describe_node(node, encoder):
                changes[node.path] = change
        own_states = {
            node.path: self.encode(encoder, node.holder.state_dict(), f"{node.path}.state_dict()")
            for node in self.self_saving
        }
        arrays = self.describe_arrays(encoder, changes)
        self.created = [new for new in encoder.new_objects if is_stepped(type(new))]
        # As one string, this takes little time to encode again with the rest of the state.
        text = json.dumps([changes, own_states, arrays], separators=(",", ":"))
        return {"objects": text, "tensors": encoder.arrays.finish()}

    def refuse_unsaved_changes(self) -> None:
        for path, initial in self.fingerprints.items():
            if self.baseline.fingerprint(path) != initial:
                value = self.baseline.opaque[path]
                cures: Any = OPAQUE_CURES
                if kinds.kind_of(value) is kinds.Kind.ARRAY:
                    cures = "so large an array counts as data; make it a buffer of the model"
                raise unsaved(f"a step changes {path}, whose state can't be saved", cures)
        if self.count_hooks() != self.hook_counts:
            raise unsaved(
                "a step adds or removes a hook of a parameter, which can't be saved",
                "register the hook before training, and let it read a flag that the step sets",
            )

    def describe_node(self, node: Node, encoder: ObjectEncoder) -> list[Any] | None:
        """The changed attributes, the names of the removed ones, and the items if they differ."""
        if type(node.holder) is not node.cls:
            raise unsaved(
                f"a step changes the class of {node.path}, which can't be saved",
                "register each parametrization before training, and never remove it",
            )
        attributes, items = read(node.holder)
        initial = node.initial.attributes
        changed = {}
        for name in sorted(filterfalse(node.ignores, attributes)):
            value = attributes[name]
            if name in initial and is_same(initial[name], value):
                continue
            if self.is_new_log(value):
                self.unsaved_logs.add(f"{node.path}.{name}")
            else:
                changed[name] = self.encode(encoder, value, f"{node.path}.{name}")
        removed = sorted(filterfalse(node.ignores, initial.keys() - attributes.keys()))
        if has_same_items(node.holder, node.initial.items, items):
            return [changed, removed, None] if changed or removed else None
        try:
            return [changed, removed, encoder.encode_items(node.holder, items)]
        except Unstorable as error:
            raise unstorable(error, node.path) from None

    def is_new_log(self, value: Any) -> bool:
        return id(value) not in self.baseline.paths and kinds.is_log(value)

    def encode(self, encoder: ObjectEncoder, value: Any, path: str) -> Any:
        dropped_before = encoder.dropped_logs
        try:
            encoded = encoder.encode(value)
        except Unstorable as error:
            raise unstorable(error, path) from None
        if encoder.dropped_logs > dropped_before:
            self.unsaved_logs.add(path)
        return encoded

    def describe_arrays(self, encoder: ObjectEncoder, changes: Collection[str]) -> dict[str, Any]:
        """The data of the original arrays that are still in use, other than the model's."""
        # The ids of the objects that the changed nodes refer to now.
        still_held: set[int] = set()
        for path in self.array_holders.intersection(changes):
            attributes, items = read(self.baseline.nodes[path].holder)
            still_held.update(map(id, leaves_of((*attributes.values(), *items))))
        described = {}
        for path, array in self.baseline.arrays.items():
            if id(array) in encoder.member_ids:
                continue
            is_held = id(array) in still_held or path in encoder.referenced
            if not is_held and all(holder in changes for holder in self.baseline.holders[path]):
                continue
            owner = encoder.owners.other_owner(array)
            if owner is not None or path in self.saved_arrays or not self.is_as_initial(path):
                described[path] = self.describe_array(encoder, array, owner, path)
        self.saved_arrays = described.keys()
        return described

    def is_as_initial(self, path: str) -> bool:
        initial = self.initial_arrays.get(path)
        array = self.baseline.arrays[path]
        if initial is None or (array.shape, array.dtype) != (initial.shape, initial.dtype):
            return False
        if not isinstance(array, Tensor):
            return bool(array.tobytes() == initial.tobytes())
        if array.device != initial.device or (array.is_leaf and array.requires_grad):
            return False
        return torch.equal(array, initial)

    def describe_array(
        self, encoder: ObjectEncoder, array: Any, owner: Tensor | None, path: str
    ) -> list[Any]:
        location = encoder.arrays.add(array) if owner is None else [ALIAS, encoder.encode(owner)]
        if not isinstance(array, Tensor) or not array.is_leaf:
            return [location]
        return [location, array.requires_grad, self.encode(encoder, array.grad, f"{path}.grad")]

    def restore(
        self, described: dict[str, Any], members: list[Tensor], device: torch.device
    ) -> list[Assignment]:
        """The model's new tensors are left unfilled. Loading them may run the model's own code, so
        pass the result to `assign` after that.
        """
        changes, own_states, arrays = json.loads(described["objects"])
        decoder = ObjectDecoder(self.baseline, described["tensors"], self.groups(), device)
        # Fill the arrays first: that may replace their memory, of which new tensors may be views.
        self.separate_aliases(arrays, members)
        self.restore_data(arrays, described["tensors"])
        saved = {}
        for path, (changed, removed, items) in changes.items():
            node = require(self.baseline.nodes.get(path), path)
            attributes = node.initial.attributes | decoder.decode_attributes(changed)
            for name in removed:
                attributes.pop(name, None)
            decoded = node.initial.items if items is None else list(map(decoder.decode, items))
            saved[path] = Assignment(node, Contents(attributes, decoded))
        for path, state in own_states.items():
            decoder.decode_original(path).load_state_dict(decoder.decode(state))
        for path, (location, *autograd) in arrays.items():
            tensor = require(self.baseline.arrays.get(path), path)
            if location[0] == ALIAS:
                tensor.data = decoder.decode(location[1]).detach()
            if autograd:
                tensor.requires_grad = autograd[0]
                tensor.grad = decoder.decode(autograd[1])
        self.created = [new for new in decoder.new_objects if is_stepped(type(new))]
        assignments = list(saved.values())
        self.assign(assignments)
        return assignments

    def separate_aliases(self, arrays: dict[str, Any], members: list[Tensor]) -> None:
        """Gives its own memory to each original that shares some now, but not in `arrays`."""
        owners = MemoryOwners(self.baseline.arrays.values(), members)
        member_ids = set(map(id, members))
        for path, array in self.baseline.arrays.items():
            stays_alias = path in arrays and arrays[path][0][0] == ALIAS
            if id(array) in member_ids or stays_alias:
                continue
            if owners.other_owner(array) is not None:
                array.data = array.detach().clone()

    def restore_data(self, arrays: dict[str, Any], tensors: dict[str, Tensor]) -> None:
        for path, initial in self.initial_arrays.items():
            if path not in arrays and not self.is_as_initial(path):
                fill(self.baseline.arrays[path], copy_of(initial))
        for path, (location, *_) in arrays.items():
            if location[0] != ALIAS:
                fill(require(self.baseline.arrays.get(path), path), read_array(location, tensors))
        self.saved_arrays = arrays.keys()

    def assign(self, assignments: list[Assignment]) -> None:
        """Gives these nodes their contents, and all others their initial ones."""
        contents = {node: node.initial for node in self.baseline.touched_nodes()}
        contents.update(assignments)
        for node, (attributes, items) in contents.items():
            restored = {name: attributes[name] for name in attributes if not node.ignores(name)}
            for name, value in read(node.holder).attributes.items():
                is_unsaved = attributes.get(name) is node.initial.attributes.get(name)
                if node.ignores(name) or (is_unsaved and self.is_new_log(value)):
                    restored[name] = value
            write(node.holder, Contents(restored, items))


@kinds.cached_by_class
def is_stepped(cls: type) -> bool:
    """Whether `cls` is that of an optimizer or a scheduler."""
    return hasattr(cls, "step") and hasattr(cls, "state_dict") and not issubclass(cls, nn.Module)


def copy_of(array: Any) -> Any:
    return array.detach().clone() if isinstance(array, Tensor) else copy.copy(array)


def fill(array: Any, value: Any) -> None:
    if isinstance(array, Tensor):
        # A tensor that was created in inference mode can be written to only in that mode.
        with torch.inference_mode(array.is_inference()):
            fill_tensor(array, value)
    elif array.flags.writeable:
        array[...] = value


def unsaved(headline: str, cures: Any) -> ScriptError:
    return ScriptError(headline, hint=cures, code=Code.UNSAVED_STATE)


def unstorable(error: Unstorable, path: str) -> ScriptError:
    value = error.value
    name = value.__name__ if isinstance(value, type) else type(value).__name__
    headline = f"a step puts an object of type {name} into {path}, which can't be saved"
    return unsaved(headline, UNSTORABLE_CURES)

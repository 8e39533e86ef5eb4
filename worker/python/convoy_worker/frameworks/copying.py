"""Copies a script's Trainer, with its module and callbacks, for each rank.

`copy.deepcopy` is not enough: it fails on locks, files and tensors with an autograd graph, copies
datasets, and leaves closures, weak references and globals pointing at the original objects.
"""

import copy
import types
from collections.abc import Iterable
from typing import Any

from torch import Tensor, nn

from convoy_worker.distributed.rank import Rank
from convoy_worker.frameworks.data_settings import DataSettings
from convoy_worker.frameworks.reachable import Reachable, hooks_of
from convoy_worker.frameworks.variables import Variable, Variables
from convoy_worker.objects import contents, kinds
from convoy_worker.objects.contents import Contents
from convoy_worker.objects.kinds import Kind
from convoy_worker.objects.walk import own_cells
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.script.script import Script

COPYING_METHODS = ("__deepcopy__", "__reduce__", "__reduce_ex__")
# The copies that these make would still refer to original callbacks or closures.
SHALLOW_PACKAGES = ("omegaconf", "torch.nn.utils.parametrize")


class TrainerCopier:
    def __init__(
        self, script: Script | None, roots: dict[str, Any], shared: Iterable[Any] = ()
    ) -> None:
        """`roots` must not be used for training. `shared` adds to the objects that are not copied,
        such as datasets and loggers. `script` is None in a process that only reads a job's result.
        """
        self.roots = roots
        self.reachable = Reachable(roots, shared)
        self.data_settings = DataSettings(script, self.reachable.data) if script else None
        listed: dict[str, Variable] = {}
        for use in self.reachable.uses:
            # A function that defines a class may have been called twice.
            listed[f"{use.name}#{len(listed)}" if use.name in listed else use.name] = use.variable
        self.variables = Variables(listed)
        # The objects that all ranks share, by path.
        paths = self.reachable.hooks.paths
        self.shared = {paths[key]: value for key, value in self.reachable.shared.items()}
        for use in self.reachable.hooks.uses.values():
            if type(use.variable.owner) is types.CellType:
                self.shared[f"cell {len(self.shared)} of {use.name}"] = use.variable.owner
        Rank.world.switch_hooks.append(lambda rank: self.variables.switch(rank.variables))
        if script:
            script.ignored_objects += filter(changes_harmlessly, self.shared.values())

    def copy(self, replacements: Iterable[tuple[Any, Any]] = ()) -> dict[str, Any]:
        """Returns copies of the roots, and gives the current rank its own variables. Each of
        `replacements` is an original and what the copies get in its place.
        """
        memo = {id(value): value for value in self.shared.values()}
        memo.update((id(original), new) for original, new in replacements)
        copier = ObjectCopier(self.reachable, memo)
        copies = {name: copier.copy(root) for name, root in self.roots.items()}
        self.bind({name: copier.copy(value) for name, value in self.variables.outside.items()})
        return copies

    def use_originals(self) -> dict[str, Any]:
        """Takes the place of `copy` in a process without other ranks."""
        self.bind(self.variables.outside)
        return self.roots

    def bind(self, values: dict[str, Any]) -> None:
        # As attributes, the values are saved one by one, and only if they change.
        Rank.current.variables = types.SimpleNamespace(**values)
        self.variables.switch(Rank.current.variables)


class ObjectCopier:
    def __init__(self, reachable: Reachable, memo: dict[int, Any]) -> None:
        """`memo` has the result for each object by its id, as for `copy.deepcopy`."""
        self.reachable = reachable
        self.search = reachable.hooks
        self.memo = memo
        # These may also be inside an object that copies itself.
        for key, value in self.search.objects.items():
            if issubclass(type(value), Tensor) and key not in memo and not value.is_leaf:
                memo[key] = value.detach().clone()

    def copy(self, value: Any) -> Any:
        if kinds.is_id(value, self.search.objects):
            return id(self.copy(self.search.objects[value]))
        if id(value) in self.memo and not self.is_method_of_copy(value):
            return self.memo[id(value)]
        # The search has left out plain values, and the items of long containers.
        if id(value) not in self.search.objects:
            return value
        try:
            return self.copy_by_kind(value)
        except ScriptError:
            raise
        except Exception as error:  # noqa: BLE001 - each library has its own way to refuse
            raise ScriptError(
                f"Convoy can't copy {self.search.paths[id(value)]}, an object of type "
                f"{type(value).__name__}, for each data shard",
                cause=f"{type(error).__name__}: {error}",
                hint="create it in a hook that runs when training starts, such as on_train_start()",
                code=Code.UNSUPPORTED_FEATURE,
            ) from None

    def is_method_of_copy(self, value: Any) -> bool:
        """True for `losses.append`, which otherwise counts as a constant."""
        if type(value) is not types.BuiltinMethodType:
            return False
        return id(value.__self__) in self.search.objects

    def copy_by_kind(self, value: Any) -> Any:
        if self.is_method_of_copy(value):
            return getattr(self.copy(value.__self__), value.__name__)
        kind = self.search.kind_of(value)
        if kind is Kind.COMPOSITE:
            return self.copy_composite(value)
        if kind is Kind.FUNCTION:
            return self.copy_function(value) if self.reachable.is_copied(value) else value
        if kind is Kind.HOLDER and not copies_itself(type(value)):
            return self.copy_holder(value)
        if kind is Kind.HOLDER and isinstance(value, nn.Module):
            # A compiled module copies itself, but would keep the closures inside its submodules.
            for submodule in value.children():
                self.copy(submodule)
        copied = copy.deepcopy(value, self.memo)
        if kind is Kind.ARRAY and isinstance(value, Tensor):
            self.copy_additions(value, copied)
        return copied

    def copy_part(self, part: Any) -> Any:
        """A composite may build its parts anew each time, so the search has not seen those."""
        return self.copy_composite(part) if type(part) is tuple else self.copy(part)

    def copy_composite(self, value: Any) -> Any:
        parts = contents.parts_of(value)
        copies = list(map(self.copy_part, parts))
        if all(part is copied for part, copied in zip(parts, copies, strict=True)):
            return value
        return contents.compose(type(value), copies)

    def copy_holder(self, holder: Any) -> Any:
        """This bypasses `__getstate__`, with which many classes drop what pickle can't store."""
        copied = contents.new_holder(type(holder), contents.max_length_of(holder))
        self.memo[id(holder)] = copied
        attributes, items = contents.read(holder)
        attributes = {name: self.copy(value) for name, value in attributes.items()}
        contents.write(copied, Contents(attributes, list(map(self.copy, items))))
        return copied

    def copy_function(self, function: types.FunctionType) -> Any:
        own = set(map(id, own_cells(function).values()))
        closure = tuple(
            self.copy(cell) if id(cell) in own else cell for cell in function.__closure__ or ()
        )
        # A cell may have led back to this function.
        if id(function) in self.memo:
            return self.memo[id(function)]
        copied = types.FunctionType(
            function.__code__, function.__globals__, function.__name__, closure=closure
        )
        self.memo[id(function)] = copied
        for name in ("__module__", "__qualname__", "__doc__", "__annotations__"):
            setattr(copied, name, getattr(function, name))
        copied.__defaults__ = self.copy(function.__defaults__)
        keywords = function.__kwdefaults__ or {}
        copied.__kwdefaults__ = {name: self.copy(value) for name, value in keywords.items()} or None
        vars(copied).update({name: self.copy(value) for name, value in vars(function).items()})
        return copied

    def copy_additions(self, tensor: Tensor, copied: Any) -> None:
        """`deepcopy` drops a tensor's hooks, and a parameter's attributes."""
        for name, value in vars(tensor).items():
            vars(copied).setdefault(name, self.copy(value))
        before, after = hooks_of(tensor)
        for hook in before:
            copied.register_hook(self.copy(hook))
        for hook in after:
            copied.register_post_accumulate_grad_hook(self.copy(hook))


def changes_harmlessly(value: Any) -> bool:
    """A metric of the package `evaluate` keeps new file locks after each use."""
    return kinds.is_log(value) or kinds.is_from(type(value), ("evaluate",))


def copies_itself(cls: type) -> bool:
    if kinds.is_from(cls, SHALLOW_PACKAGES):
        return False
    python_classes = [base for base in cls.__mro__ if base not in kinds.NATIVE_BASES]
    return any(name in vars(base) for base in python_classes for name in COPYING_METHODS)

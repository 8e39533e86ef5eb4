"""Finds what a Trainer's objects and their code refer to, and decides which of it ranks share."""

import copy
import math
import types
from collections.abc import Iterable
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader, Dataset

from convoy_worker.frameworks.variables import Use, globals_used_by, variables_of_class
from convoy_worker.objects import kinds
from convoy_worker.objects.contents import UNSET, leaves_of
from convoy_worker.objects.kinds import Kind, is_job_class, kind_of
from convoy_worker.objects.walk import MAX_ITEMS, Children, Walk, named, references
from convoy_worker.ranks.tracking.baseline import MAX_ARRAY_BYTES, is_data

# In a data module or a global, a larger array is taken for data.
MAX_SETTING_BYTES = 1 << 20
# A dataset may have millions of objects. Its settings and transforms are among the first.
MAX_DATA_OBJECTS = 20_000


class Search(Walk):
    """Besides `references`, this follows the job's code to the variables that it uses."""

    def __init__(self, starts: dict[str, Any], max_objects: float = math.inf) -> None:
        super().__init__(self.children_of)
        # By the id of the variable's owner and its attribute.
        self.uses: dict[tuple[int, str], Use] = {}
        for _ in self.run(starts.items()):
            if len(self.objects) >= max_objects:
                break

    def kind_of(self, value: Any) -> Kind:
        return kind_of(value)

    def children_of(self, path: str, value: Any) -> Children:
        kind = self.kind_of(value)
        children = references(path, value, kind)
        uses: list[Use] = []
        if kind is Kind.HOLDER:
            children.append((f"{path}.__class__", type(value)))
        elif kind is Kind.FUNCTION:
            uses = globals_used_by(value)
        elif kind is Kind.ARRAY and isinstance(value, Tensor):
            children += named(path, vars(value))
            children.append((f"{path}.hooks", tuple(map(tuple, hooks_of(value)))))
        elif self.enters_class(value):
            uses, methods = variables_of_class(value)
            children += [(f"{path}.__base__", base) for base in value.__bases__]
            for method in methods:
                uses += globals_used_by(method)
        for use in uses:
            key = (id(use.variable.owner), use.variable.attribute)
            known = self.uses.setdefault(key, use)
            self.uses[key] = known._replace(is_assigned=known.is_assigned or use.is_assigned)
            children.append((use.name, use.variable.read()))
        return children

    def enters_class(self, value: Any) -> bool:
        return issubclass(type(value), type) and is_job_class(value)


class HookSearch(Search):
    """Finds what the Trainer's hooks may use. It stops at datasets and at other shared objects."""

    def __init__(self, roots: dict[str, Any], shared: Iterable[Any]) -> None:
        self.root_ids = set(map(id, roots.values()))
        self.shared_ids = set(map(id, shared))
        super().__init__(roots)

    def kind_of(self, value: Any) -> Kind:
        if id(value) in self.root_ids and kinds.native_base(type(value)):
            return Kind.HOLDER
        return Kind.CONSTANT if id(value) in self.shared_ids else kind_of(value)

    def enters_class(self, value: Any) -> bool:
        return super().enters_class(value) and not issubclass(value, Dataset)


class DataSearch(Search):
    """Finds what loading a batch may use. It stops at the objects that each rank must own."""

    def __init__(self, hooks: HookSearch) -> None:
        self.hooks = hooks
        starts = {}
        for key, value in hooks.objects.items():
            cls = value if issubclass(type(value), type) else type(value)
            if key in hooks.shared_ids or issubclass(cls, Dataset | DataLoader):
                starts[hooks.paths[key]] = value
        super().__init__(starts, MAX_DATA_OBJECTS)

    def kind_of(self, value: Any) -> Kind:
        if self.is_owned(value):
            return Kind.CONSTANT
        is_dataset = issubclass(type(value), Dataset | DataLoader)
        return Kind.HOLDER if is_dataset and kinds.native_base(type(value)) else kind_of(value)

    def is_owned(self, value: Any) -> bool:
        cls: type = type(value)
        if id(value) in self.hooks.root_ids or kinds.has_base(cls, kinds.CALLBACK_CLASSES):
            return True
        if issubclass(cls, nn.Module):
            return next(value.parameters(), None) is not None
        return issubclass(cls, nn.Parameter | torch.optim.Optimizer)

    def shared_ids(self) -> set[int]:
        """Leaves out what leads to an owned object, such as a dict with the model and a path."""
        owned = [key for key, value in self.objects.items() if self.is_owned(value)]
        holders = {key for key, value in self.objects.items() if kind_of(value) != Kind.CONSTANT}
        leading = holders.intersection(self.ancestors(owned, holders.__contains__))
        remaining = self.objects.keys() - owned - leading
        # A closure is copied, but the objects in its cells may still be shared.
        closures = (types.FunctionType, types.CellType)
        return {key for key in remaining if type(self.objects[key]) not in closures}


class Reachable:
    def __init__(self, roots: dict[str, Any], shared: Iterable[Any]) -> None:
        self.hooks = HookSearch(roots, shared)
        self.data = DataSearch(self.hooks)
        objects = self.hooks.objects
        self.weight_sizes = {
            value.numel()
            for value in objects.values()
            if issubclass(type(value), nn.Parameter) and kinds.is_dense(value)
        }
        data_ids = self.data.shared_ids()
        # The objects that are not copied, by id.
        self.shared = {
            key: value for key, value in objects.items() if key in data_ids or self.is_shared(value)
        }
        self.shared |= {
            key: value
            for key, value in objects.items()
            if kind_of(value) is Kind.OPAQUE and not self.can_copy(value)
        }
        self.uses = [use for key, use in self.hooks.uses.items() if self.is_per_rank(key, use)]

    def is_shared(self, value: Any) -> bool:
        kind = self.hooks.kind_of(value)
        if kind is Kind.ARRAY:
            max_bytes = MAX_SETTING_BYTES if self.may_be_data(value) else MAX_ARRAY_BYTES
            return is_data(value, self.weight_sizes, max_bytes)
        if type(value) in (dict, list, set):
            return len(value) > MAX_ITEMS and self.may_be_data(value)
        return kind is Kind.CONSTANT or kinds.is_from(type(value), kinds.TABLE_PACKAGES)

    def may_be_data(self, value: Any) -> bool:
        """Whether a data module or a variable holds `value`, and no `nn.Module` in between."""
        key = id(value)
        while key := self.hooks.parents[key][0]:
            parent = self.hooks.objects[key]
            if issubclass(type(parent), nn.Module):
                return False
            is_code = issubclass(type(parent), type | types.FunctionType)
            if is_code or kinds.has_base(type(parent), ("LightningDataModule",)):
                return True
        return False

    def can_copy(self, value: Any) -> bool:
        if id(value) in self.shared or kinds.is_log(value):
            return False
        try:
            copy.deepcopy(value, dict(self.shared))
        except Exception:  # noqa: BLE001 - each library has its own way to refuse
            return False
        return True

    def is_per_rank(self, key: tuple[int, str], use: Use) -> bool:
        # If a dataset reads what a hook assigns, the checks must see that change.
        if use.is_assigned and key not in self.data.uses:
            return True
        value = use.variable.read()
        return value is not UNSET and any(map(self.is_copied, leaves_of(value)))

    def is_copied(self, value: Any) -> bool:
        kind = self.hooks.kind_of(value)
        if kind is Kind.VALUE or id(value) in self.shared:
            return False
        if kind is not Kind.FUNCTION:
            return True
        children = tuple(child for _, child in references("", value, kind))
        return any(map(self.is_copied, leaves_of(children)))


def hooks_of(tensor: Tensor) -> tuple[list[Any], list[Any]]:
    """Those that run before and after its gradient is accumulated."""
    before = tensor._backward_hooks or {}
    after = tensor._post_accumulate_grad_hooks or {}
    return list(before.values()), list(after.values())

"""Reads, writes and compares what one object holds. See `Kind` for *holders* and *composites*."""

import collections
import functools
import types
import weakref
from collections.abc import Iterator
from itertools import chain
from typing import Any, NamedTuple

from convoy_worker.objects.kinds import (
    WEAK_TYPES,
    Kind,
    cached_by_class,
    kind_of_class,
    native_base,
)

# The value of an attribute that does not exist.
UNSET = object()


class Contents(NamedTuple):
    attributes: dict[str, Any]
    # Those of a dict are its keys and values in turn.
    items: list[Any]


def new_holder(cls: type, max_length: int | None) -> Any:
    """An instance without contents. `max_length` is for a deque."""
    holder = native_base(cls).__new__(cls)
    if max_length is not None:
        collections.deque.__init__(holder, maxlen=max_length)
    return holder


def max_length_of(holder: Any) -> int | None:
    return holder.maxlen if native_base(type(holder)) is collections.deque else None


def read(holder: Any) -> Contents:
    base: Any = native_base(type(holder)) or object
    if issubclass(base, dict):
        items = list(chain.from_iterable(base.items(holder)))
    else:
        items = list(base.__iter__(holder)) if hasattr(base, "__iter__") else []
    return Contents(attributes_of(holder), items)


def attributes_of(value: Any) -> dict[str, Any]:
    """The attributes in `__dict__` and in slots."""
    cls: type = type(value)
    attributes = dict(vars(value)) if cls.__dictoffset__ else {}
    for slot in slots_of(cls):
        try:
            attributes[slot.__name__] = slot.__get__(value)
        except (AttributeError, ValueError):
            # The slot or the cell is empty.
            continue
    return attributes


@cached_by_class
def slots_of(cls: type) -> list[Any]:
    """The descriptors of the attributes that instances keep outside `__dict__`."""
    if cls is types.CellType:
        return [vars(cls)["cell_contents"]]
    owners = [base for base in cls.__mro__ if "__slots__" in vars(base)]
    if issubclass(cls, collections.defaultdict):
        owners.append(collections.defaultdict)
    members = [member for owner in owners for member in vars(owner).values()]
    return [
        member
        for member in members
        if isinstance(member, types.MemberDescriptorType) and not member.__name__.startswith("__")
    ]


def write(holder: Any, contents: Contents) -> None:
    removed = dict.fromkeys(attributes_of(holder), UNSET)
    for name, value in (removed | contents.attributes).items():
        assign(holder, name, value)
    write_items(holder, contents.items)


def assign(owner: Any, name: str, value: Any) -> None:
    """Sets an attribute, or deletes it if `value` is UNSET. This bypasses `__setattr__`, which may
    forbid or redirect assignments.
    """
    cls: type = type(owner)
    if issubclass(cls, type) or is_slot(cls, name):
        base: Any = type if issubclass(cls, type) else object
        if value is UNSET:
            base.__delattr__(owner, name)
        else:
            base.__setattr__(owner, name, value)
    elif value is UNSET:
        del vars(owner)[name]
    else:
        vars(owner)[name] = value


def is_slot(cls: type, name: str) -> bool:
    if not cls.__dictoffset__:
        return True
    return any(type(vars(base).get(name)) is types.MemberDescriptorType for base in cls.__mro__)


def write_items(holder: Any, items: list[Any]) -> None:
    base = native_base(type(holder))
    if not hasattr(base, "clear"):
        return
    base.clear(holder)
    if issubclass(base, dict):
        for key, value in zip(items[::2], items[1::2], strict=True):
            base.__setitem__(holder, key, value)
    elif base is set:
        set.update(holder, items)
    else:
        base.extend(holder, items)


def parts_of(composite: Any) -> list[Any]:
    """The objects from which `compose` builds an equal one."""
    cls: type = type(composite)
    if issubclass(cls, weakref.ref):
        return [composite()]
    if cls in weakref.ProxyTypes:
        try:
            return [composite.__repr__.__self__]
        except ReferenceError:
            return [None]
    if cls is types.MethodType:
        return [composite.__func__, composite.__self__]
    if cls is slice:
        return [composite.start, composite.stop, composite.step]
    if issubclass(cls, functools.partial):
        keywords = tuple(composite.keywords.items())
        return [composite.func, composite.args, keywords, tuple(vars(composite).items())]
    return list(composite)


def compose(cls: Any, parts: list[Any]) -> Any:
    if issubclass(cls, WEAK_TYPES):
        # A new set is freed at once, which leaves a dead reference.
        target = set() if parts[0] is None else parts[0]
        return weakref.proxy(target) if cls in weakref.ProxyTypes else weakref.ref(target)
    if cls in (types.MethodType, slice):
        return cls(*parts)
    if issubclass(cls, functools.partial):
        function, arguments, keywords, attributes = parts
        partial = functools.partial.__new__(cls, function, *arguments, **dict(keywords))
        vars(partial).update(attributes)
        return partial
    return tuple.__new__(cls, parts) if hasattr(cls, "_fields") else cls(parts)


def leaves_of(value: Any) -> Iterator[Any]:
    """`value` itself, or the objects inside it if it is a composite."""
    if kind_of_class(type(value)) is not Kind.COMPOSITE:
        yield value
        return
    for part in parts_of(value):
        yield from leaves_of(part)


def changed_names(before: dict[str, Any], after: dict[str, Any]) -> list[str]:
    """The attributes that were added, removed or given another value."""
    return [
        name
        for name in before | after
        if not is_same(before.get(name, UNSET), after.get(name, UNSET))
    ]


def has_same_items(holder: Any, before: list[Any], after: list[Any]) -> bool:
    return set(before) == set(after) if isinstance(holder, set) else are_same(before, after)


def is_same(initial: Any, value: Any) -> bool:
    """Whether both are the same object, or equal values, which a restore can't tell apart."""
    if initial is value:
        return True
    if type(initial) is not type(value):
        return False
    kind = kind_of_class(type(value))
    if kind is Kind.COMPOSITE and not isinstance(value, frozenset):
        return are_same(parts_of(initial), parts_of(value))
    # Unlike `==`, this finds NaN equal to itself, and tells 0.0 from -0.0.
    if isinstance(value, float):
        return repr(initial) == repr(value)
    return kind in (Kind.VALUE, Kind.COMPOSITE) and bool(initial == value)


def are_same(initial: list[Any], values: list[Any]) -> bool:
    return len(initial) == len(values) and all(map(is_same, initial, values))

"""Refuses a step that changes an entry of the state which can't be saved, such as an iterator, a
closure or a library's object. A new rank gets such an entry from its own `setup()`, so the change
would be lost after a failure or a resume.

Each entry is compared before and after each step. Most states have none, and then nothing is done.
"""

import contextlib
from collections.abc import Iterator
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from convoy_worker.objects.contents import attributes_of, slots_of
from convoy_worker.objects.fingerprints import Fingerprint
from convoy_worker.objects.kinds import JSON_TYPES, is_harmless, is_job_class
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.ranks.cures import ITERATOR_CURES, UNSAVED_ENTRY_CURES
from convoy_worker.ranks.originals import CONTAINER_TYPES, look_up
from convoy_worker.ranks.state import RankState
from convoy_worker.ranks.state_parts import has_own_state, is_plain_object, items_of
from convoy_worker.state.optimizer_wrappers import is_optimizer
from convoy_worker.tensors.packing import storage_address


class Attribute(NamedTuple):
    name: str


# Leads from the state to an entry. Each item is a key, an index or an `Attribute`. An object with
# its own `state_dict` stands for what that returns.
Route = tuple[Any, ...]


class UnsavedEntries:
    def __init__(self, state: RankState, seeded: dict[str, Any]) -> None:
        """`state` is as `setup()` has left it. `seeded` holds the generators that Convoy seeds."""
        self.root = state.root
        self.tracker = state.tracker
        self.library_objects = state.libraries.objects()
        self.routes = self.find_routes()
        # An entry may refer to saved objects, as a closure does to the model. Storing them keeps
        # their ids from being reused.
        saved = [*saved_objects(state), *seeded.values()] if self.routes else []
        self.saved = {id(value): value for value in saved}
        self.storages = {storage_address(value) for value in saved if isinstance(value, Tensor)}

    def find_routes(self) -> list[Route]:
        seen = {id(value): value for value in self.library_objects}
        return list(find_unsaved(self.root, (), seen))

    def is_saved(self, value: Any) -> bool:
        # The script's own objects are saved as the dict of their attributes.
        attributes = vars(value) if type(value).__dictoffset__ else value
        if id(value) in self.saved or id(attributes) in self.saved:
            return True
        return issubclass(type(value), Tensor) and storage_address(value) in self.storages

    def current(self) -> dict[str, Any]:
        """The entries by name."""
        return {name_of(route): follow(self.root, route) for route in self.routes}

    def fingerprint(self, route: Route) -> Fingerprint:
        return Fingerprint(follow(self.root, route), self.is_saved)

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """A context around one step. What an evaluation changes is not the step's fault."""
        earlier = list(map(self.fingerprint, self.routes))
        with self.tracker.watching() if self.tracker else contextlib.nullcontext():
            yield
        for route, before in zip(self.routes, earlier, strict=True):
            after = self.fingerprint(route)
            has_advanced = before.positions != after.positions
            has_changed = before.contents != after.contents
            # The step may have removed the entry, or replaced it with something that is saved.
            if (has_advanced or has_changed) and route in self.find_routes():
                self.report(name_of(route), has_advanced)

    def report(self, name: str, has_advanced: bool) -> None:
        if has_advanced:
            raise ScriptError(
                f"a step advances an iterator in the state entry `{name}`, but its position can't "
                "be saved, so it would start again after a failure or a resume",
                hint=ITERATOR_CURES,
                code=Code.UNSAVED_STATE,
            )
        raise ScriptError(
            f"a step changes the state entry `{name}`, which can't be saved, so the change would "
            "be lost after a failure or a resume",
            hint=UNSAVED_ENTRY_CURES,
            code=Code.UNSAVED_STATE,
        )


def find_unsaved(value: Any, route: Route, seen: dict[int, Any]) -> Iterator[Route]:
    """The routes to the parts of `value` that are not saved. Skips the objects in `seen`."""
    kind: type = type(value)
    if kind in JSON_TYPES or isinstance(value, Tensor | nn.Module | torch.device | bytes | set):
        return
    if is_numpy_data(value) or is_optimizer(value) or id(value) in seen:
        return
    if has_own_state(value):
        children = dict(items_of(state_of(value)))
    elif isinstance(value, CONTAINER_TYPES):
        children = dict(items_of(value))
    elif is_plain_object(value):
        children = {Attribute(name): item for name, item in vars(value).items()}
    else:
        if not is_harmless(kind):
            yield route
        return
    seen[id(value)] = value
    for key, child in children.items():
        yield from find_unsaved(child, (*route, key), seen)
    if is_job_class(kind) and not has_own_state(value):
        for name in unsaved_attributes(value):
            yield (*route, Attribute(name))


def unsaved_attributes(value: Any) -> list[str]:
    """Of a container, only the items are saved, and of other objects only `__dict__`."""
    if not isinstance(value, CONTAINER_TYPES):
        kind: type = type(value)
        return [slot.__name__ for slot in slots_of(kind)]
    # Some dicts offer their items as attributes too.
    keys = value if isinstance(value, dict) else ()
    return [name for name in attributes_of(value) if name not in keys]


def is_numpy_data(value: Any) -> bool:
    return type(value).__module__ == "numpy" and hasattr(value, "dtype") and value.dtype != object


def state_of(value: Any) -> Any:
    state = value.state_dict()
    return state if isinstance(state, CONTAINER_TYPES) else [state]


def follow(value: Any, route: Route) -> Any:
    """Returns None if the route leads nowhere."""
    for key in route:
        if isinstance(key, Attribute):
            value = attributes_of(value).get(key.name)
        else:
            value = look_up(state_of(value) if has_own_state(value) else value, (key,))
    return value


def name_of(route: Route) -> str:
    return ".".join(str(key.name if isinstance(key, Attribute) else key) for key in route)


def saved_objects(state: RankState) -> Iterator[Any]:
    yield state.root
    yield from state.libraries.objects()
    yield from state.values.originals.objects.values()
    yield from state.initial.containers.values()
    for value in state.initial.objects.values():
        yield value
        if isinstance(value, nn.Module):
            yield from (*value.modules(), *value.parameters(), *value.buffers())
    for optimizer in state.optimizers.values():
        yield from (optimizer.param_groups, *optimizer.param_groups)

"""Gives each rank its own copy of any global variable that is also in the dict that the script's
`setup()` returns (the rank's *state*).

The ranks on one worker share all Python modules. Whenever the worker switches ranks, each such
global is therefore rebound to the running rank's copy.

`find` runs once, after the first `setup()`. Each later `Rank` takes `new_copies`, calls `bind`
whenever it is activated, and replaces its copies by `after_setup` once its `setup()` has returned.
"""

import contextlib
import copy
import sys
import types
from typing import Any, NamedTuple

from convoy_worker.process.errors import ScriptError

# The values of the per-rank globals, by their keys in the state.
Values = dict[str, Any]


class Global(NamedTuple):
    """The variable `name` of `module`, whose object is also the state's entry `key`."""

    module: types.ModuleType
    name: str
    key: str


class RankGlobals:
    def __init__(self) -> None:
        # The globals of which each rank has its own copy.
        self.listed: list[Global] = []
        # `initial` holds the values that each new rank copies, `outside` those that apply while no
        # rank runs, and `bound` those that are currently assigned.
        self.initial: Values = {}
        self.outside: Values = {}
        self.bound: Values = {}
        # The keys of the globals to which a step has assigned another object.
        self.reassigned: set[str] = set()

    def find(self, entries: Values) -> None:
        """Finds the globals among `entries`, the mutable entries of the first state that `setup()`
        returned. If it finds any, that state must not be used afterwards, because its objects
        become the `outside` values.
        """
        keys = {id(value): key for key, value in entries.items()}
        modules = [
            module for module in list(sys.modules.values()) if type(module) is types.ModuleType
        ]
        candidates = [
            Global(module, name, keys[id(value)])
            for module in modules
            for name, value in list(vars(module).items())
            if id(value) in keys
        ]
        for candidate in candidates:
            key = candidate.key
            # What can't be copied, such as a list of open files, stays shared.
            with contextlib.suppress(TypeError, RuntimeError):
                self.initial[key] = copy.deepcopy(entries[key])
                self.outside[key] = entries[key]
                self.listed.append(candidate)
        self.bound = self.outside

    def new_copies(self) -> Values:
        return copy.deepcopy(self.initial)

    def bind(self, values: Values) -> None:
        """Assigns `values` to the globals. If it is empty, restores their original objects."""
        # Note what the script has reassigned since the previous call, before overwriting it.
        for module, name, key in self.listed:
            if vars(module).get(name) is not self.bound[key]:
                self.reassigned.add(key)
        self.bound = values or self.outside
        for module, name, key in self.listed:
            setattr(module, name, self.bound[key])

    def after_setup(self, state: dict[str, Any]) -> Values:
        """Returns the rank's values from its state, since `setup()` may have reassigned them."""
        self.reassigned.clear()
        return {key: state.get(key) for key in self.initial}

    def require_same_objects(self, values: Values, state: dict[str, Any]) -> None:
        """Fails if a step reassigned such a global. Call this after a step, while no rank runs."""
        for module, name, key in self.listed:
            if key in self.reassigned or state.get(key) is not values[key]:
                raise ScriptError(
                    f"a step assigns to {module.__name__}.{name} or to the state entry `{key}`, "
                    "but both must stay the same object",
                    hint="modify it in place",
                )

"""Gives each rank its own copy of the globals that the dict of `setup()` lists.

A worker's ranks share all modules. So such a global is bound to the copy of the rank that runs.
"""

import contextlib
import copy
import sys
import types
from typing import Any, NamedTuple

from .errors import ScriptError

# The objects of the listed globals, by their keys in the state.
Values = dict[str, Any]


class Global(NamedTuple):
    module: types.ModuleType
    name: str
    key: str


class RankGlobals:
    def __init__(self) -> None:
        self.listed: list[Global] = []
        # What each `setup()` gets a copy of, and what the globals are while no rank runs.
        self.initial: Values = {}
        self.outside: Values = {}
        self.bound: Values = {}
        # The keys of the globals to which a step has assigned another object.
        self.reassigned: set[str] = set()

    def find(self, entries: Values) -> None:
        """Takes the mutable entries of the first state, which must not be used afterwards."""
        keys = {id(value): key for key, value in entries.items()}
        modules = [module for module in list(sys.modules.values()) if type(module) is types.ModuleType]
        found = [Global(module, name, keys[id(value)]) for module in modules for name, value in list(vars(module).items()) if id(value) in keys]
        for one in found:
            # What can't be copied, such as a list of open files, stays shared.
            with contextlib.suppress(TypeError, RuntimeError):
                self.initial[one.key] = copy.deepcopy(entries[one.key])
                self.outside[one.key] = entries[one.key]
                self.listed.append(one)
        self.bound = self.outside

    def new_copies(self) -> Values:
        return copy.deepcopy(self.initial)

    def bind(self, values: Values) -> None:
        """Without `values`, the globals get their own objects back."""
        self.reassigned.update(key for module, name, key in self.listed if vars(module).get(name) is not self.bound[key])
        self.bound = values or self.outside
        for module, name, key in self.listed:
            setattr(module, name, self.bound[key])

    def after_setup(self, state: dict[str, Any]) -> Values:
        """The rank's values, which `setup()` may have assigned itself."""
        self.reassigned.clear()
        return {key: state.get(key) for key in self.initial}

    def require_same_objects(self, values: Values, state: dict[str, Any]) -> None:
        """Call after a step, while no rank runs."""
        for module, name, key in self.listed:
            if key in self.reassigned or state.get(key) is not values[key]:
                raise ScriptError(
                    f"a step assigns to {module.__name__}.{name} or to the state's {key}, but both must refer to the same object: change it in place instead"
                )

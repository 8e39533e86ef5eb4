"""Finds classes, functions and the code of closures by name, so that a state holds no code."""

import functools
import importlib
import sys
import types
import weakref
from pathlib import Path
from typing import Any

from convoy_worker.script.fingerprints import is_job_file

# The parts of the standard library that a state may name. The rest could start programs.
STANDARD_MODULES = ("_operator", "argparse", "collections", "functools", "math", "time", "types")
CODE_NAMES = ("co_name", "co_qualname")
BUILTIN_VALUES: tuple[Any, ...] = (
    *(bool, dict, float, frozenset, int, list, set, slice, str, tuple),
    *(abs, len, max, min, print, sum),
    *(types.CellType, types.MethodType, weakref.ref, *weakref.ProxyTypes),
)
BUILTINS = {value.__name__: value for value in BUILTIN_VALUES}


@functools.cache
def name_of_class(cls: type) -> tuple[str, str] | None:
    return name_of(cls)


def name_of(value: Any) -> tuple[str, str] | None:
    """The arguments with which `find` returns `value`, if there are any."""
    module = getattr(value, "__module__", None)
    for name in (getattr(value, "__qualname__", ""), getattr(value, "__name__", "")):
        if BUILTINS.get(name) is value:
            return "builtins", name
        if module in sys.modules and find(module, name) is value:
            return module, name
    return None


def find(module: str, name: str) -> Any:
    """The class or function, or None."""
    if module == "builtins":
        return BUILTINS.get(name)
    value = find_module(module)
    for part in name.split("."):
        value = getattr(value, part, None)
    # This excludes whatever the module has only imported.
    return value if callable(value) and getattr(value, "__module__", None) == module else None


def find_module(name: str) -> types.ModuleType | None:
    """Imports the module if need be, since a hook may have imported it only when it ran."""
    module = sys.modules.get(name)
    if is_job_file(getattr(module, "__file__", None)):
        return module
    is_standard = name.partition(".")[0] in sys.stdlib_module_names
    if "__main__" in name or (is_standard and name not in STANDARD_MODULES):
        return None
    try:
        return module or importlib.import_module(name)
    except ImportError:
        return None


@functools.cache
def locate(module: str, code: types.CodeType) -> tuple[str, int] | None:
    """The name of the code, and its index in `codes_named`, if the module's source has it."""
    for candidate in codes_in(module):
        # Some decorators rename the code of their wrappers.
        names = {name: getattr(candidate, name) for name in CODE_NAMES if hasattr(code, name)}
        if candidate.co_firstlineno == code.co_firstlineno and code.replace(**names) == candidate:
            return candidate.co_name, codes_named(module, candidate.co_name).index(candidate)
    return None


def codes_named(module: str, name: str) -> list[types.CodeType]:
    return [code for code in codes_in(module) if code.co_name == name]


@functools.cache
def codes_in(module: str) -> list[types.CodeType]:
    """The code of each function, at any depth of the module's source."""
    file = getattr(find_module(module), "__file__", None)
    if not file or not file.endswith(".py"):
        return []
    # The loop also visits the codes that it appends.
    codes = [compile(Path(file).read_bytes(), file, "exec", dont_inherit=True)]
    for code in codes:
        codes += [inner for inner in code.co_consts if isinstance(inner, types.CodeType)]
    return codes

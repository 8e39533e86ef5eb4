"""Finds classes, functions and the code of closures by name, so that a state holds no code.

A state may name only the job's own code, the packages that it imports, and the libraries of a
Trainer. Loading it calls none of the functions that it names. Hooks call them later, however, so a
state must be trusted as much as the script.
"""

import argparse
import ast
import collections
import functools
import importlib
import inspect
import operator
import sys
import time
import types
import weakref
from pathlib import Path
from typing import Any

from convoy_worker.objects.kinds import TRAINER_PACKAGES, is_job_file

# A step may get objects from these even if the job does not import them.
LIBRARIES = (
    *TRAINER_PACKAGES,
    "convoy_worker",
    "math",
    "numpy",
    "omegaconf",
    "torch",
    "torchmetrics",
)
CODE_NAMES = ("co_name", "co_qualname")
# With `math`, all that a state may name of the standard library. The rest could start programs.
BUILTIN_VALUES: tuple[Any, ...] = (
    *(bool, dict, float, frozenset, int, list, set, slice, str, tuple),
    *(abs, len, max, min, print, sum),
    *(collections.ChainMap, collections.Counter, collections.OrderedDict),
    *(collections.UserDict, collections.UserList, collections.defaultdict, collections.deque),
    *(operator.eq, operator.ge, operator.gt, operator.le, operator.lt, operator.ne),
    *(operator.add, operator.mul, operator.sub, operator.truediv),
    *(time.monotonic, time.perf_counter, time.struct_time, time.time),
    *(argparse.Namespace, functools.partial, types.SimpleNamespace),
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
    if name in job_modules():
        return job_modules()[name]
    package = name.partition(".")[0]
    if "__main__" in name or not (package in LIBRARIES or package in job_packages()):
        return None
    try:
        return sys.modules.get(name) or importlib.import_module(name)
    except ImportError:
        return None


@functools.cache
def job_modules() -> dict[str, types.ModuleType]:
    """The job's own modules that every worker has. The first call must precede the first step."""
    modules = {}
    for name, module in list(sys.modules.items()):
        # Reading an attribute of a lazy module would import it.
        if is_job_file(inspect.getattr_static(module, "__file__", None)):
            modules[name] = module
    return modules


@functools.cache
def job_packages() -> set[str]:
    """The job's own packages, and those in its import statements, even inside functions."""
    names = list(job_modules())
    files = [Path(str(module.__file__)) for module in job_modules().values()]
    for file in files:
        if file.suffix == ".py" and file.is_file():
            names += imports_in(file)
    return {name.partition(".")[0] for name in names} - sys.stdlib_module_names


def imports_in(file: Path) -> list[str]:
    names = []
    for node in ast.walk(ast.parse(file.read_bytes())):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            names.append(node.module)
    return names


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
    # The bodies of the module and of its classes lack this flag.
    return [code for code in codes if code.co_flags & inspect.CO_OPTIMIZED]

"""Gives each rank its own values of the *variables* that a Trainer's hooks use: globals, attributes
of classes, and the closures and defaults of methods. A worker's ranks share the modules and classes
that hold them, so they are assigned anew whenever the worker switches ranks.
"""

import dis
import functools
import sys
import types
from typing import Any, NamedTuple

from convoy_worker.objects.contents import UNSET, attributes_of
from convoy_worker.objects.kinds import is_job_file
from convoy_worker.objects.walk import own_cells


class Variable(NamedTuple):
    owner: Any
    attribute: str

    def read(self) -> Any:
        if isinstance(self.owner, types.ModuleType | type):
            return vars(self.owner).get(self.attribute, UNSET)
        if isinstance(self.owner, types.CellType):
            return attributes_of(self.owner).get(self.attribute, UNSET)
        return getattr(self.owner, self.attribute)

    def write(self, value: Any) -> None:
        if value is UNSET:
            delattr(self.owner, self.attribute)
        else:
            setattr(self.owner, self.attribute, value)


class Use(NamedTuple):
    name: str
    variable: Variable
    # Whether the code may assign another object to it.
    is_assigned: bool = False


class Variables:
    def __init__(self, listed: dict[str, Variable]) -> None:
        self.listed = listed
        # What each variable held after the latest switch.
        self.assigned = {name: variable.read() for name, variable in listed.items()}
        # The script's own values, which apply while no rank runs.
        self.outside = {name: value for name, value in self.assigned.items() if value is not UNSET}
        self.bound = self.outside

    def switch(self, namespace: types.SimpleNamespace | None) -> None:
        """Assigns its attributes, after storing what has been assigned since the previous call."""
        values = self.outside if namespace is None else vars(namespace)
        for name, variable in self.listed.items():
            current = variable.read()
            if current is not self.assigned[name]:
                self.bound[name] = current
                if current is UNSET:
                    del self.bound[name]
            self.assigned[name] = values.get(name, UNSET)
            if self.assigned[name] is not current:
                variable.write(self.assigned[name])
        self.bound = values


def globals_used_by(function: types.FunctionType) -> list[Use]:
    module = sys.modules.get(function.__globals__.get("__name__", ""))
    if module is None or not is_job_file(function.__code__.co_filename):
        return []
    names = names_in(function.__code__)
    uses = [global_use(module, name, name in names.assigned) for name in names.globals]
    # The function may use `config.rate`, where `config` is another module of the job.
    for value in [use.variable.read() for use in uses]:
        if isinstance(value, types.ModuleType) and is_job_file(vars(value).get("__file__")):
            attributes = [name for name in names.attributes if name in vars(value)]
            uses += [global_use(value, name, name in names.assigned) for name in attributes]
    return uses


def global_use(module: types.ModuleType, name: str, is_assigned: bool) -> Use:
    return Use(f"{module.__name__}.{name}", Variable(module, name), is_assigned)


def variables_of_class(cls: type) -> tuple[list[Use], list[types.FunctionType]]:
    """The variables that the class itself defines, and its methods."""
    uses = []
    methods = []
    for name, value in vars(cls).items():
        path = f"{cls.__module__}.{cls.__qualname__}.{name}"
        functions = functions_in(value)
        methods += functions
        if not functions and not name.startswith("__") and not hasattr(type(value), "__get__"):
            uses.append(Use(path, Variable(cls, name)))
        for function in functions:
            for free_name, cell in own_cells(function).items():
                is_assigned = free_name in names_in(function.__code__).assigned
                variable = Variable(cell, "cell_contents")
                uses.append(Use(f"{path}.{free_name}", variable, is_assigned))
            if is_job_file(function.__code__.co_filename):
                for defaults in ("__defaults__", "__kwdefaults__"):
                    uses.append(Use(f"{path}.{defaults}", Variable(function, defaults)))
    return uses, methods


def functions_in(member: Any) -> list[types.FunctionType]:
    candidates = [member]
    if isinstance(member, staticmethod | classmethod):
        candidates = [member.__func__]
    elif isinstance(member, property):
        candidates = [member.fget, member.fset]
    elif isinstance(member, functools.cached_property):
        candidates = [member.func]
    return [candidate for candidate in candidates if type(candidate) is types.FunctionType]


class Names(NamedTuple):
    globals: list[str]
    attributes: list[str]
    assigned: set[str]


@functools.cache
def names_in(code: types.CodeType) -> Names:
    """The names that `code` and the functions inside it use."""
    names = Names([], [], set())
    codes = [code]
    for current in codes:
        codes += [inner for inner in current.co_consts if isinstance(inner, types.CodeType)]
        for instruction in dis.get_instructions(current):
            action, _, scope = instruction.opname.partition("_")
            if scope in ("GLOBAL", "NAME"):
                names.globals.append(instruction.argval)
            elif scope in ("ATTR", "METHOD") and isinstance(instruction.argval, str):
                names.attributes.append(instruction.argval)
            if action in ("STORE", "DELETE") and scope in ("GLOBAL", "DEREF", "ATTR"):
                names.assigned.add(instruction.argval)
    return names

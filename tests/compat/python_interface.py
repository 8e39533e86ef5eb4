"""Prints what users' Python code relies on, a line for each fact. Run it in the root of a checkout.

An addition that breaks no code, such as an optional argument, only adds lines.
"""

import ast
import inspect
import sys
from pathlib import Path

SCRIPT = "script/contract.py"


def top_level(file, name):
    """The value that a module of the worker assigns to `name`, or its class of that name.

    The module is only parsed, since importing it needs torch.
    """
    for node in ast.parse(Path("worker/python/convoy_worker", file).read_text()).body:
        if isinstance(node, ast.ClassDef) and node.name == name:
            return node
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == name:
            return ast.literal_eval(node.value)
    sys.exit(f"{file} does not define {name}")


def script_lines():
    for name, arguments in top_level(SCRIPT, "CONTRACT").items():
        yield f"script function {name}({', '.join(arguments)})"
    for table in ("STEP_FUNCTIONS", "SAMPLER_FUNCTION"):
        for name, arguments in top_level(SCRIPT, table).items():
            yield f"script function {name}({', '.join(arguments)})"
    for name in top_level(SCRIPT, "PROVIDED"):
        yield f"script argument {name}"
    for node in top_level("training/progress.py", "Progress").body:
        if isinstance(node, ast.AnnAssign):
            yield f"script progress.{node.target.id}"


def function_lines(name, function):
    required = []
    for index, parameter in enumerate(inspect.signature(function).parameters.values()):
        position = "keyword" if parameter.kind == parameter.KEYWORD_ONLY else index
        if parameter.kind == parameter.VAR_POSITIONAL:
            yield f"{name} {position} *"
        elif parameter.default is parameter.empty:
            required.append(parameter.name)
            yield f"{name} {position} {parameter.name}"
        else:
            yield f"{name} {position} {parameter.name}={parameter.default!r}"
    yield f"{name} requires ({', '.join(required)})"


def class_lines(name, value):
    for base in value.__mro__[1:-1]:
        yield f"{name} is a {base.__name__}"
    for field in inspect.get_annotations(value):
        yield f"{name} field {field}"
    for member_name, member in vars(value).items():
        if member_name.startswith("_"):
            continue
        if isinstance(member, property):
            yield f"{name} property {member_name}"
        elif inspect.isfunction(member):
            yield from function_lines(f"{name}.{member_name}", member)


def client_lines():
    sys.path.insert(0, "deploy/python")
    import convoy

    for name in convoy.__all__:
        value = getattr(convoy, name)
        lines = class_lines if inspect.isclass(value) else function_lines
        yield f"convoy.{name}"
        yield from lines(f"convoy.{name}", value)


print(*script_lines(), *client_lines(), sep="\n")

"""Guesses from its code what a stage does that a script has written for a `webdataset` pipeline.
A stage that fits no guess is refused.
"""

import ast
import functools
import inspect
import re
import textwrap
from typing import Any

# A stage that reads shards needs these two, and one of GROUPERS. open_clip and diffusers have a
# variant that tolerates repeated keys, which many scripts copy.
READER_NAMES = {"url_opener", "tar_file_expander"}
GROUPERS = {"group_by_keys", "group_by_keys_nothrow"}
READER_OPTIONS = {"eof_value", "handler"}
RANK_NAMES = {"get_rank", "global_rank", "pytorch_worker_info", "rank", "split_by_node"}
WORKER_NAMES = {"get_worker_info", "split_by_worker"}
# The methods with which a stage fills or empties a container.
BUFFER_METHODS = re.compile("add|(append|extend|pop)(left)?|insert|put|remove|setdefault|update")


def function_of(stage: Any) -> Any:
    """The function or method that receives the stage's input."""
    if isinstance(stage, functools.partial):
        return function_of(stage.func)
    if type(stage).__name__ == "FilterFunction":
        return function_of(stage.f)
    if inspect.isroutine(stage) or inspect.isclass(stage):
        return stage
    return getattr(stage, "run", None) or getattr(stage, "__call__", stage)  # noqa: B004


def name_of(stage: Any) -> str:
    function = function_of(stage)
    is_object = inspect.ismethod(function) and function.__name__ in ("run", "__call__")
    owner = function.__self__ if is_object else function
    return str(getattr(owner, "__name__", type(owner).__name__)).strip("_<>")


def names_used_by(stage: Any) -> set[str]:
    code = getattr(function_of(stage), "__code__", None)
    return {*code.co_names, *code.co_freevars} if code else set()


def parse(stage: Any) -> tuple[ast.FunctionDef, str] | None:
    """The stage's definition and the name of its input. None for a lambda, or without the code."""
    function = function_of(stage)
    try:
        definition = ast.parse(textwrap.dedent(inspect.getsource(function))).body[0]
        source = next(iter(inspect.signature(function).parameters))
    except (OSError, StopIteration, SyntaxError, TypeError, ValueError):
        return None
    return (definition, source) if isinstance(definition, ast.FunctionDef) else None


def called_name(call: ast.Call) -> str:
    """Without the module or object before it."""
    return ast.unparse(call.func).rpartition(".")[2]


def shuffles(stage: Any) -> bool:
    """Whether the stage only hands its input to the library's shuffle, as with another seed."""
    parsed = parse(stage)
    if parsed is None or is_generator(stage):
        return False
    definition, source = parsed
    uses = [node for node in ast.walk(definition) if getattr(node, "id", None) == source]
    match definition.body[-1]:
        case ast.Return(value=ast.Call(args=[first, *_]) as call) if uses == [first]:
            return called_name(call) == "_shuffle" and ast.unparse(call.func) != "self._shuffle"
    return False


def reads_shards(stage: Any) -> bool:
    """Whether the stage only calls the library's reading steps, without choosing members."""
    parsed = parse(stage)
    if parsed is None or is_generator(stage):
        return False
    nodes = list(ast.walk(parsed[0]))
    calls = [node for node in nodes if isinstance(node, ast.Call)]
    names = set(map(called_name, calls))
    options = {keyword.arg for call in calls for keyword in call.keywords}
    return (
        any(names == {*READER_NAMES, grouper} for grouper in GROUPERS)
        and options <= READER_OPTIONS
        and not any(isinstance(node, ast.comprehension) for node in nodes)
    )


def is_generator(stage: Any) -> bool:
    return inspect.isgeneratorfunction(function_of(stage))


def handles_items_alone(stage: Any) -> bool:
    """Whether the stage is nothing but a loop over its input, and so remembers no earlier item."""
    parsed = parse(stage)
    if parsed is None:
        return False
    definition, source = parsed
    body = definition.body[1:] if ast.get_docstring(definition) else definition.body
    ignored = ast.Assert | ast.Import | ast.ImportFrom
    match [statement for statement in body if not isinstance(statement, ignored)]:
        case [ast.For(iter=ast.Name(id=name), orelse=[]) as loop] if name == source:
            nodes = [node for statement in loop.body for node in ast.walk(statement)]
            looks_beyond = any(looks_beyond_item(node, source) for node in nodes)
            return not looks_beyond and not stores(loop, function_of(stage))
    return False


def looks_beyond_item(node: ast.AST, source: str) -> bool:
    """Whether the node takes another item, or may end the loop."""
    return isinstance(node, ast.Return | ast.Break) or (
        isinstance(node, ast.Name) and node.id == source
    )


def stores(loop: ast.For, function: Any) -> bool:
    """Whether the loop changes a variable or an object that outlasts it, such as `self.buffer`."""
    nodes = list(ast.walk(loop))
    names = [node for node in nodes if isinstance(node, ast.Name)]
    local_names = {name.id for name in names if isinstance(name.ctx, ast.Store)}
    if not local_names.isdisjoint(inspect.signature(function).parameters):
        return True
    for node in nodes:
        if isinstance(node, ast.Global | ast.Nonlocal):
            return True
        owner = changed_variable(node)
        # A module has functions with such names, as in `numpy.append`.
        is_module = inspect.ismodule(getattr(function, "__globals__", {}).get(owner))
        if owner and owner not in local_names and not is_module:
            return True
    return False


def changed_variable(node: ast.AST) -> str | None:
    """The variable through which the node changes an object, if it does."""
    match node:
        case ast.Call(func=ast.Name(id="next"), args=[changed, *_]):
            pass
        case ast.Attribute(attr=method, value=changed) if BUFFER_METHODS.fullmatch(method):
            pass
        case ast.Attribute(ctx=ast.Store()) | ast.Subscript(ctx=ast.Store()):
            changed = node.value
        case _:
            return None
    while isinstance(changed, ast.Attribute | ast.Subscript):
        changed = changed.value
    return changed.id if isinstance(changed, ast.Name) else None

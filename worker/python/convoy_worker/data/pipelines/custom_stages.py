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
RANK_NAMES = {"get_rank", "global_rank", "pytorch_worker_info", "rank", "split_by_node"}
WORKER_NAMES = {"get_worker_info", "split_by_worker"}
# The methods with which a stage fills or empties a buffer.
BUFFER_METHODS = ("append", "extend", "pop", "popleft", "put", "setdefault")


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


def shuffles(stage: Any) -> bool:
    """Whether the stage hands its input to the library's shuffle, as with another seed."""
    return "_shuffle" in names_used_by(stage) and not is_generator(stage)


def reads_shards(stage: Any) -> bool:
    names = names_used_by(stage)
    return READER_NAMES <= names and not GROUPERS.isdisjoint(names) and not is_generator(stage)


def is_generator(stage: Any) -> bool:
    return inspect.isgeneratorfunction(function_of(stage))


def handles_items_alone(stage: Any) -> bool:
    """Whether the stage is nothing but a loop over its input, and so remembers no earlier item."""
    function = function_of(stage)
    try:
        definition = ast.parse(textwrap.dedent(inspect.getsource(function))).body[0]
        source = next(iter(inspect.signature(function).parameters))
    except (OSError, StopIteration, SyntaxError, TypeError):
        return False
    if not isinstance(definition, ast.FunctionDef):
        return False
    body = definition.body[1:] if ast.get_docstring(definition) else definition.body
    ignored = ast.Assert | ast.Import | ast.ImportFrom
    match [statement for statement in body if not isinstance(statement, ignored)]:
        case [ast.For(iter=ast.Name(id=name), orelse=[]) as loop] if name == source:
            nodes = [node for statement in loop.body for node in ast.walk(statement)]
            return not any(looks_beyond_item(node, source) for node in nodes) and not stores(loop)
    return False


def looks_beyond_item(node: ast.AST, source: str) -> bool:
    """Whether the node takes another item, or may end the loop."""
    return isinstance(node, ast.Return | ast.Break) or (
        isinstance(node, ast.Name) and node.id == source
    )


def stores(loop: ast.For) -> bool:
    """Whether the loop changes an object that outlasts it, such as `self.buffer`."""
    nodes = list(ast.walk(loop))
    names = [node for node in nodes if isinstance(node, ast.Name)]
    local_names = {name.id for name in names if isinstance(name.ctx, ast.Store)}
    for node in nodes:
        if not isinstance(node, ast.Attribute | ast.Subscript):
            continue
        is_change = isinstance(node.ctx, ast.Store) or getattr(node, "attr", "") in BUFFER_METHODS
        owner = re.split(r"\W", ast.unparse(node))[0]
        if is_change and owner not in local_names:
            return True
    return False

"""Finds out whether the code that is running expects an exception."""

import ast
import contextlib
import functools
import inspect
import linecache
import sys
import types
from collections.abc import Iterator

from convoy_worker.process.job_code import Job, is_job_code


def caller_expects(error: OSError) -> bool:
    """Whether a caller is in a `try` or a `suppress` that would catch the error and go on."""
    for depth, frame in enumerate(user_frames()):
        kinds = handled_kinds(frame)
        is_job = Job.script and is_job_code(frame.f_code.co_filename, Job.script)
        if depth > 0 and not is_job:
            # A library that guards against any error of the code it calls is not testing for one.
            kinds = [kind for kind in kinds if issubclass(kind, OSError)]
        if isinstance(error, tuple(kinds)):
            return True
    return False


def user_frames() -> Iterator[types.FrameType]:
    """The callers outside Convoy and the standard library, from the innermost one."""
    frame: types.FrameType | None = sys._getframe()
    while frame:
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if package != "convoy_worker" and package not in sys.stdlib_module_names:
            yield frame
        frame = frame.f_back


def handled_kinds(frame: types.FrameType) -> list[type]:
    """The exceptions that the statements around the frame's current line handle."""
    kinds: list[type] = []
    for statement in statements_around(frame.f_code.co_filename, frame.f_lineno):
        if isinstance(statement, ast.Try):
            for handler in statement.handlers:
                if not always_raises(handler):
                    kinds += named_kinds(handler.type, frame) if handler.type else [BaseException]
            continue
        for item in statement.items:
            call = item.context_expr
            if isinstance(call, ast.Call) and look_up(call.func, frame) is contextlib.suppress:
                kinds += named_kinds(ast.Tuple(call.args), frame)
    return kinds


@functools.cache
def statements_around(file: str, line: int) -> list[ast.Try | ast.With]:
    try:
        tree = ast.parse("".join(linecache.getlines(file)))
    except SyntaxError:
        # The file has been edited since it was imported.
        return []
    blocks = [node for node in ast.walk(tree) if isinstance(node, ast.Try | ast.With)]
    return [block for block in blocks if has_line(block.body, line)]


def named_kinds(expression: ast.expr, frame: types.FrameType) -> list[type]:
    if isinstance(expression, ast.Starred):
        return named_kinds(expression.value, frame)
    if isinstance(expression, ast.Tuple):
        return [kind for element in expression.elts for kind in named_kinds(element, frame)]
    value = look_up(expression, frame)
    values = value if isinstance(value, tuple | list) else [value]
    return [kind for kind in values if isinstance(kind, type)]


def look_up(expression: ast.expr, frame: types.FrameType) -> object:
    """The value of a name such as `os.error`, or None. This runs none of the caller's code."""
    if isinstance(expression, ast.Attribute):
        return inspect.getattr_static(look_up(expression.value, frame), expression.attr, None)
    if isinstance(expression, ast.Name):
        for scope in (frame.f_locals, frame.f_globals, frame.f_builtins):
            if expression.id in scope:
                return scope[expression.id]
    return None


def always_raises(handler: ast.ExceptHandler) -> bool:
    """False if the handler can end without raising, as after a test of `errno`."""
    goes_on = (ast.Return, ast.Continue, ast.Break)
    has_exit = any(isinstance(node, goes_on) for node in ast.walk(handler))
    return isinstance(handler.body[-1], ast.Raise) and not has_exit


def has_line(body: list[ast.stmt], line: int) -> bool:
    return body[0].lineno <= line <= (body[-1].end_lineno or body[-1].lineno)

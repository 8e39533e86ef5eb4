"""Finds out whether the code that is running expects an exception."""

import ast
import builtins
import functools
import linecache
import sys
import types
from collections.abc import Iterator

from convoy_worker.process.job_code import Job, is_job_code


def caller_expects(error: Exception) -> bool:
    """Whether a caller is in a `try` or a `suppress` that would catch the error and go on."""
    for frame in user_frames():
        for name in handled_names(frame.f_code.co_filename, frame.f_lineno):
            kind = getattr(builtins, name, None)
            if isinstance(kind, type) and isinstance(error, kind):
                return True
    return False


def user_frames() -> Iterator[types.FrameType]:
    """The innermost caller outside Convoy and the standard library, then all in the job's code."""
    frame: types.FrameType | None = sys._getframe()
    while frame and is_infrastructure(frame):
        frame = frame.f_back
    if frame is None:
        return
    yield frame
    while frame := frame.f_back:
        if Job.script and is_job_code(frame.f_code.co_filename, Job.script):
            yield frame


def is_infrastructure(frame: types.FrameType) -> bool:
    package = str(frame.f_globals.get("__name__")).partition(".")[0]
    return package == "convoy_worker" or package in sys.stdlib_module_names


@functools.cache
def handled_names(file: str, line: int) -> set[str]:
    """The names of the exceptions that the statements around this line handle."""
    try:
        tree = ast.parse("".join(linecache.getlines(file)))
    except SyntaxError:
        # The file has been edited since it was imported.
        return set()
    kinds: list[ast.expr] = []
    for node in ast.walk(tree):
        if isinstance(node, ast.Try) and has_line(node.body, line):
            handlers = [handler for handler in node.handlers if not always_raises(handler)]
            kinds += [handler.type or ast.Name("BaseException") for handler in handlers]
        elif isinstance(node, ast.With) and has_line(node.body, line):
            managers = [item.context_expr for item in node.items]
            kinds += [manager for manager in managers if "suppress(" in ast.unparse(manager)]
    return {node.id for kind in kinds for node in ast.walk(kind) if isinstance(node, ast.Name)}


def always_raises(handler: ast.ExceptHandler) -> bool:
    """False if the handler can end without raising, as after a test of `errno`."""
    goes_on = (ast.Return, ast.Continue, ast.Break)
    has_exit = any(isinstance(node, goes_on) for node in ast.walk(handler))
    return isinstance(handler.body[-1], ast.Raise) and not has_exit


def has_line(body: list[ast.stmt], line: int) -> bool:
    return body[0].lineno <= line <= (body[-1].end_lineno or body[-1].lineno)

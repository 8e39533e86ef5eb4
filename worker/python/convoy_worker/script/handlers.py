"""Finds out whether the code that is running expects an exception."""

import ast
import functools
import linecache
import sys
import types

BROAD_KINDS = (Exception, BaseException)


def caller_expects(error: Exception) -> bool:
    """Whether the innermost caller outside Convoy and the standard library is in a `try` or a
    `suppress` that names the error's class. A handler for every exception does not count.
    """
    frame: types.FrameType | None = sys._getframe()
    while frame and is_infrastructure(frame):
        frame = frame.f_back
    if frame is None:
        return False
    classes = type(error).__mro__
    names = {kind.__name__ for kind in classes if kind not in BROAD_KINDS}
    return bool(names & handled_names(frame.f_code.co_filename, frame.f_lineno))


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
            kinds += [handler.type for handler in node.handlers if handler.type]
        elif isinstance(node, ast.With) and has_line(node.body, line):
            managers = [item.context_expr for item in node.items]
            kinds += [manager for manager in managers if "suppress(" in ast.unparse(manager)]
    return {node.id for kind in kinds for node in ast.walk(kind) if isinstance(node, ast.Name)}


def has_line(body: list[ast.stmt], line: int) -> bool:
    return body[0].lineno <= line <= (body[-1].end_lineno or body[-1].lineno)

"""Tells the job's own code, Convoy's code and libraries apart in the traceback of an exception."""

import argparse
import ast
import contextlib
import enum
import linecache
import re
import sys
import traceback
from typing import NamedTuple

from convoy_worker.process.job_code import Job, short_name

# The importer gives the embedded modules file names such as `<convoy_worker.interface>`.
CONVOY_FILE_PREFIX = "<convoy_worker"
# The frames of Python's imports and context managers only show how Convoy got to the script.
INFRASTRUCTURE_FILES = ("<frozen", contextlib.__file__)
# Python raises these TypeErrors in the calling frame, although the called function may be at fault.
WRONG_ARGUMENTS = re.compile(r"[\w.<>]+\(\) (missing|takes|got) ")
FRAME_PATH = re.compile(r'(?<=  File ")[^"]+(?=", line )')


class Origin(enum.Enum):
    """Where an exception was raised."""

    # In the job's code, or in a library.
    SCRIPT = enum.auto()
    # In Convoy's call of a function of the script, which has the wrong parameters.
    SIGNATURE = enum.auto()
    # In a function of Convoy that the job's code called, such as a collective. Either may be wrong.
    CONVOY_CALLED_BY_SCRIPT = enum.auto()
    # In Convoy's code, without any of the job's code on the stack.
    CONVOY = enum.auto()


class JobLine(NamedTuple):
    """The innermost line of the job's code in a traceback."""

    # Relative to the script's folder.
    file: str
    number: int
    function: str
    # The whole statement, on one line.
    source: str
    # Whether the traceback ends with this line, and so shows it plainly.
    is_last: bool

    def describe(self) -> str:
        return f"At {self.file}:{self.number}, in {self.function}: {self.source}"


def origin_of(error: BaseException) -> Origin:
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    # A function mode only passes on a call of torch.
    while frames and frames[-1].f_code.co_name == "__torch_function__":
        frames.pop()
    if not frames or not frames[-1].f_code.co_filename.startswith(CONVOY_FILE_PREFIX):
        return Origin.SCRIPT
    has_job_code = any(job_file(frame.f_code.co_filename) for frame in frames)
    if isinstance(error, TypeError) and WRONG_ARGUMENTS.match(str(error)):
        if has_job_code:
            return Origin.SCRIPT
        # The message begins with the function's qualified name.
        top_level_name = re.split(r"[.(]", str(error))[0]
        return Origin.CONVOY if is_only_ours(top_level_name) else Origin.SIGNATURE
    return Origin.CONVOY_CALLED_BY_SCRIPT if has_job_code else Origin.CONVOY


def is_only_ours(name: str) -> bool:
    """Whether a module of Convoy defines this function or class, and none of the job's has it."""
    is_ours = False
    for module_name, module in list(sys.modules.items()):
        members = getattr(module, "__dict__", {})
        if name not in members:
            continue
        if job_file(members.get("__file__") or ""):
            return False
        if module_name.startswith("convoy_worker."):
            is_ours |= getattr(members[name], "__module__", None) == module_name
    return is_ours


def ran_as_main(error: BaseException) -> bool:
    """Whether the job's script was running as `__main__`, as one with a Trainer does."""
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if job_file(frame.f_code.co_filename) and frame.f_globals.get("__name__") == "__main__":
            return True
    return False


def job_file(path: str) -> str | None:
    """The file's name for a message, or None if it is not the job's code."""
    return short_name(path, Job.script) if Job.script else None


def find_job_line(error: BaseException) -> JobLine | None:
    # The file with a syntax error never ran, so it has no frame.
    if isinstance(error, SyntaxError) and error.lineno and (file := job_file(error.filename or "")):
        return JobLine(file, error.lineno, "<module>", (error.text or "").strip(), is_last=True)
    entries = list(traceback.walk_tb(error.__traceback__))
    for depth, (frame, number) in enumerate(reversed(entries)):
        code = frame.f_code
        # Python gives some instructions no line.
        if number and (file := job_file(code.co_filename)):
            source = statement_at(code.co_filename, number)
            return JobLine(file, number, code.co_name, source, is_last=depth == 0)
    return None


def statement_at(path: str, number: int) -> str:
    """The source of a line. If it is a part of a longer statement, all of that on one line."""
    line = linecache.getline(path, number).strip()
    with contextlib.suppress(SyntaxError, ValueError, RecursionError):
        # `walk` visits outer nodes first.
        for node in ast.walk(ast.parse("".join(linecache.getlines(path)))):
            is_block = hasattr(node, "body") or hasattr(node, "cases")
            if is_block or not isinstance(node, ast.stmt | ast.expr):
                continue
            last = node.end_lineno or node.lineno
            if node.lineno <= number <= last:
                return line if node.lineno == last else ast.unparse(node)
    return line


def format_traceback(error: BaseException, origin: Origin) -> str:
    """Includes Convoy's frames only if they may be at fault, or if nothing else shows a place."""
    report = traceback.TracebackException.from_exception(error)
    if origin in (Origin.SCRIPT, Origin.SIGNATURE):
        hidden_files: tuple[str, ...] = (CONVOY_FILE_PREFIX, *INFRASTRUCTURE_FILES)
        # argparse has already printed why it exits.
        if isinstance(error, SystemExit):
            hidden_files += (argparse.__file__,)
        shown = [frame for frame in report.stack if not frame.filename.startswith(hidden_files)]
        names_its_place = origin is Origin.SIGNATURE or isinstance(error, SyntaxError)
        if shown or names_its_place:
            report.stack[:] = shown
    return FRAME_PATH.sub(shorten_job_path, "".join(report.format()).rstrip())


def shorten_job_path(path: re.Match[str]) -> str:
    """The job's files run from a copy, which the user doesn't know and which may be gone."""
    return job_file(path[0]) or path[0]

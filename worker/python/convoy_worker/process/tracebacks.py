"""Tells the job's own code, Convoy's code and libraries apart in the traceback of an exception.
The job's modules are recognised by the loader that imports them.
"""

import contextlib
import enum
import linecache
import os
import re
import traceback
import types
from importlib import machinery
from typing import Any

from convoy_worker.process.pins import COPY

# The importer gives the embedded modules file names such as `<convoy_worker.interface>`.
CONVOY_FILE_PREFIX = "<convoy_worker"
# The frames of Python's imports and context managers only show how Convoy got to the script.
INFRASTRUCTURE_FILES = ("<frozen", contextlib.__file__)
# Python raises these TypeErrors in the calling frame, although the called function may be at fault.
WRONG_ARGUMENTS = re.compile(r"[\w.<>]+\(\) (missing|takes|got) ")


class JobCodeLoader(machinery.SourceFileLoader):
    """Loads every module of the job's own code, and no other."""

    def set_data(self, *arguments: Any, **options: Any) -> None:
        """Writes no .pyc files, since the pinned code is shared with other workers."""


class Origin(enum.Enum):
    """Where an exception was raised."""

    # In the job's code, in a library, or by Convoy on purpose.
    SCRIPT = enum.auto()
    # In a function of Convoy that the job's code called, such as a collective. Either may be wrong.
    CONVOY_CALLED_BY_SCRIPT = enum.auto()
    # In Convoy's code, without any of the job's code on the stack.
    CONVOY = enum.auto()


def origin_of(error: BaseException) -> Origin:
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    if not frames or not frames[-1].f_code.co_filename.startswith(CONVOY_FILE_PREFIX):
        return Origin.SCRIPT
    is_deliberate = type(error).__module__.startswith("convoy_worker.")
    has_wrong_arguments = isinstance(error, TypeError) and WRONG_ARGUMENTS.match(str(error))
    if is_deliberate or has_wrong_arguments:
        return Origin.SCRIPT
    return Origin.CONVOY_CALLED_BY_SCRIPT if any(map(is_job_frame, frames)) else Origin.CONVOY


def is_job_frame(frame: types.FrameType) -> bool:
    return isinstance(frame.f_globals.get("__loader__"), JobCodeLoader)


def describe_job_line(error: BaseException) -> str | None:
    """The innermost line of the job's code, as in "At train.py:12, in loss: return model(x)".
    Returns None if there is none, or if the traceback ends with it and so shows it plainly.
    """
    entries = list(traceback.walk_tb(error.__traceback__))
    job_entries = [(frame, number) for frame, number in entries if is_job_frame(frame)]
    if not job_entries or job_entries[-1] == entries[-1]:
        return None
    frame, number = job_entries[-1]
    file = frame.f_code.co_filename
    name = os.path.relpath(file, COPY) if COPY else os.path.basename(file)
    source = linecache.getline(file, number).strip()
    return f"At {name}:{number}, in {frame.f_code.co_name}: {source}"


def format_traceback(error: BaseException, origin: Origin) -> str:
    """Includes Convoy's frames only if they may be at fault, or if there are no others."""
    report = traceback.TracebackException.from_exception(error)
    if origin is Origin.SCRIPT:
        hidden_files = (CONVOY_FILE_PREFIX, *INFRASTRUCTURE_FILES)
        shown = [frame for frame in report.stack if not frame.filename.startswith(hidden_files)]
        report.stack[:] = shown or report.stack
    return "".join(report.format()).rstrip()

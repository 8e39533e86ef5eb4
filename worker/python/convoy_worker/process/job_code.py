"""Tells the job's own code apart from libraries, and names its files and lines in messages.

Workers import from the *pinned copy*: the snapshot of the code taken when the job was submitted.
`COPY` is its folder, and is empty if the code is not pinned.
"""

import functools
import inspect
import os
import sys
from pathlib import Path

from convoy_worker.process.pins import COPY


class Job:
    # Set when the script's import begins, for code that has only an exception to go by.
    script: Path | None = None
    # Set in the rest of a script, which is imported from its original folder and not from the copy.
    folder: Path | None = None
    # `python.main`, for the patches of libraries, which have no `Script`.
    is_main = False
    # Whether the script runs only for a check, which removes its log folders afterwards.
    is_check = False
    # How this kind of script can batch samples of different shapes, once the kind is known.
    collate_cures: tuple[str, ...] = ()


def code_folder(script: Path) -> Path:
    """The root of the job's code: the pinned copy if there is one, else the script's folder."""
    if Job.folder:
        return Job.folder
    return Path(COPY).absolute() if COPY else script.parent


def is_job_code(file: str, script: Path) -> bool:
    return is_code_in(file, code_folder(script))


def is_code_in(file: str, folder: Path) -> bool:
    """Whether `file` is in `folder`, excluding any Python environment inside that folder."""
    if not f"{file}/".startswith(f"{folder}/"):
        return False
    prefixes = (sys.prefix, sys.base_prefix)
    libraries = tuple(f"{prefix}/{name}/" for prefix in prefixes for name in ("lib", "lib64"))
    return "/site-packages" not in file and not f"{file}/".startswith(libraries)


@functools.cache
def short_name(file: str, script: Path) -> str | None:
    """The file's path relative to the script's folder, or None if it is not the job's code."""
    return os.path.relpath(file, script.parent) if is_job_code(file, script) else None


def calling_line(script: Path) -> str:
    """The innermost line of the job's code on this thread's stack, such as `train.py:12`."""
    frame = inspect.currentframe()
    while frame and not short_name(frame.f_code.co_filename, script):
        frame = frame.f_back
    if frame is None:
        return script.name
    return f"{short_name(frame.f_code.co_filename, script)}:{frame.f_lineno}"

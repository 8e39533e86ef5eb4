"""Removes the folders that Lightning's loggers create during a check. Each start of a script takes
the next free `version_N`, so the checks of `convoy new` would leave several, and shift the job's.

All other files that a script writes stay, since they may be downloads that the job can reuse.
"""

import gc
import os
import re
import shutil
import sys
from typing import Any

from convoy_worker.process.job_code import Job

NAME = re.compile(r"version_\d+")
LOGGERS = ("CSVLogger", "TensorBoardLogger")
# The log folders that this process has created.
CREATED: list[str] = []


def watch() -> None:
    Job.is_check = True
    sys.addaudithook(note_folder)


def note_folder(event: str, arguments: tuple[Any, ...]) -> None:
    if event != "os.mkdir":
        return
    path, _mode, parent_descriptor = arguments
    if parent_descriptor != -1:
        return
    folder = os.path.abspath(os.fsdecode(path))
    is_new = NAME.fullmatch(os.path.basename(folder)) and not os.path.lexists(folder)
    if is_new and folder in logger_folders():
        CREATED.append(folder)


def logger_folders() -> set[str]:
    """The folders that loggers have chosen. A dataset's folder may have the same kind of name."""
    folders = set()
    for candidate in gc.get_objects():
        if type(candidate).__name__ in LOGGERS and vars(candidate).get("_version") is not None:
            folders.add(os.path.abspath(candidate.log_dir))
    return folders


def remove() -> None:
    for folder in CREATED:
        shutil.rmtree(folder, ignore_errors=True)

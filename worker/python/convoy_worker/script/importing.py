"""Imports a user's script as `python script.py` would run it, except that `__name__` is "__main__"
only if the spec sets `python.main`. Also tells the job's own code apart from libraries.

Workers import from the *pinned copy*: the snapshot of the code taken when the job was submitted.
`COPY` is its folder, and is empty if the code is not pinned. `START_FOLDER` is the working
directory in which the worker started.
"""

import functools
import importlib.util
import inspect
import os
import sys
import types
from importlib import machinery
from pathlib import Path
from typing import Any

from torch.optim.optimizer import register_optimizer_step_pre_hook

from convoy_worker.process.errors import ScriptError
from convoy_worker.process.lifecycle import START_FOLDER
from convoy_worker.process.pins import COPY
from convoy_worker.process.tracebacks import JobCodeLoader
from convoy_worker.script.takeover import Takeover, TrainerCall


def import_script(
    path: Path, argv: list[str], is_main: bool, on_gpu: bool
) -> tuple[types.ModuleType, TrainerCall | None]:
    """Returns the module, and the script's call to start a Trainer if it made one. Such a call is
    intercepted, and ends the import. `is_main` is the spec's `python.main`, which runs an
    unmodified Hugging Face or Lightning script up to that call.
    """
    name = module_name(path, is_main)
    loader = JobCodeLoader(name, str(path))
    spec = importlib.util.spec_from_file_location(name, path, loader=loader)
    assert spec is not None
    sys.argv = argv
    sys.path_hooks.insert(0, functools.partial(finder_for_job_code, path))
    # The two folders may be the same, and the dict drops the duplicate.
    sys.path[:0] = dict.fromkeys([str(path.parent), str(code_folder(path))])
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    takeover = Takeover(is_main, on_gpu, functools.partial(calling_line, path))
    # Any optimizer step during the import is an error.
    reject_step = functools.partial(reject_optimizer_step, path, is_main)
    with register_optimizer_step_pre_hook(reject_step), takeover.intercepting():
        loader.exec_module(module)
    return module, takeover.call


def module_name(script: Path, is_main: bool) -> str:
    if is_main:
        return "__main__"
    if script.stem.isidentifier() and script.stem not in sys.modules:
        return script.stem
    # The file's name is no valid module name, or would replace an imported module.
    return "convoy_script"


def finder_for_job_code(script: Path, entry: str) -> machinery.FileFinder:
    """Python calls this path hook for each entry of `sys.path`. It takes those with the job's code.
    For all others it raises `ImportError`, so that Python tries its next hook.
    """
    folder = redirect_to_code_folder(entry, script)
    if not (is_job_code(folder, script) and Path(folder).is_dir()):
        raise ImportError
    return machinery.FileFinder(
        folder,
        (machinery.ExtensionFileLoader, machinery.EXTENSION_SUFFIXES),
        (JobCodeLoader, machinery.SOURCE_SUFFIXES),
    )


def redirect_to_code_folder(entry: str, script: Path) -> str:
    """After `sys.path.append("src")`, an entry points into the working directory, which holds the
    original code. Returns the same subfolder of `code_folder` for such an entry, and any other
    entry unchanged.
    """
    if is_job_code(entry, script):
        return entry
    absolute = Path(os.path.abspath(entry))
    if not is_code_in(str(absolute), Path(START_FOLDER)):
        return entry
    return str(code_folder(script) / absolute.relative_to(START_FOLDER))


def reject_optimizer_step(script: Path, is_main: bool, *_hook_arguments: Any) -> None:
    if not is_main:
        raise trains_at_import(script)
    raise ScriptError(
        f"{calling_line(script)} trains without a Trainer, but python.main requires a Hugging Face "
        "or Lightning Trainer; port the training loop to Convoy, and remove python.main"
    )


def trains_at_import(path: Path) -> ScriptError:
    return ScriptError(
        f"{path.name} trains while it is imported; move its training loop under `if __name__ == "
        '"__main__":`'
    )


def code_folder(script: Path) -> Path:
    """The root of the job's code: the pinned copy if there is one, else the script's folder."""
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

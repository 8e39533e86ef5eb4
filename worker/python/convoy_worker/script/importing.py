"""Imports a user's script as `python script.py` would run it, except that `__name__` is "__main__"
only if the spec sets `python.main`.

`START_FOLDER` is the working directory in which the worker started.
"""

import ast
import functools
import importlib.util
import os
import sys
import types
from importlib import machinery
from pathlib import Path
from typing import Any, NoReturn

from torch.optim.optimizer import register_optimizer_step_pre_hook

from convoy_worker.process.errors import ScriptError
from convoy_worker.process.job_code import Job, calling_line, code_folder, is_code_in, is_job_code
from convoy_worker.process.lifecycle import START_FOLDER
from convoy_worker.script.contract import PORTED_FUNCTIONS, is_function
from convoy_worker.script.takeover import Takeover, TrainerCall, has_trainer_call

MAIN_BLOCK_CURE = 'move its training loop under `if __name__ == "__main__":`'
PORTING_CURE = (
    "see docs/how-to/port-a-ddp-script.md, or run the script unchanged with `convoy torchrun`"
)


class JobCodeLoader(machinery.SourceFileLoader):
    """Loads every module of the job's own code, and no other."""

    def set_data(self, *arguments: Any, **options: Any) -> None:
        """Writes no .pyc files, since the pinned code is shared with other workers."""


def import_script(
    path: Path, argv: list[str], is_main: bool, on_gpu: bool
) -> tuple[types.ModuleType, TrainerCall | None]:
    """Returns the module, and the script's call to start a Trainer if it made one. Such a call is
    intercepted, and ends the import. `is_main` is the spec's `python.main`, which runs an
    unmodified Hugging Face or Lightning script up to that call.
    """
    module, loader = create_module(path, argv, is_main)
    takeover = Takeover(is_main, on_gpu, functools.partial(calling_line, path))

    def check_step(*_hook_arguments: Any) -> None:
        if not takeover.is_tuning:
            reject_optimizer_step(path, module, is_main)

    with register_optimizer_step_pre_hook(check_step):
        takeover.run(lambda: loader.exec_module(module))
    return module, takeover.call


def create_module(
    path: Path, argv: list[str], is_main: bool
) -> tuple[types.ModuleType, JobCodeLoader]:
    """Prepares `sys` for the script. Returns its empty module, and the loader that executes it."""
    Job.script = path
    name = module_name(path, is_main)
    loader = JobCodeLoader(name, str(path))
    spec = importlib.util.spec_from_file_location(name, path, loader=loader)
    assert spec is not None
    sys.argv = argv
    sys.path_hooks.insert(0, functools.partial(finder_for_job_code, path))
    # The two folders may be the same, and the dict drops the duplicate.
    sys.path[:0] = dict.fromkeys([str(path.parent), str(code_folder(path))])
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    return module, loader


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


def reject_optimizer_step(script: Path, module: types.ModuleType, is_main: bool) -> NoReturn:
    if not is_main and is_plain_script(script, module):
        raise ScriptError(
            f"{script.name} trains while it is imported",
            cause="Convoy runs the training loop itself, and needs the script to define model(), "
            "dataset(), loss() and optimizer()",
            hint=PORTING_CURE,
        )
    if not is_main:
        raise trains_at_import(script)
    raise ScriptError(
        f"{calling_line(script)} trains without a Trainer, but python.main requires a Hugging "
        "Face or Lightning Trainer",
        hint="port the training loop to Convoy, and remove python.main",
    )


def is_plain_script(script: Path, module: types.ModuleType) -> bool:
    """Whether the partly imported script has none of Convoy's functions, and no Trainer or
    LightningModule that could supply them.
    """
    source = script.read_bytes()
    names = {node.name for node in ast.parse(source).body if isinstance(node, ast.FunctionDef)}
    names |= {name for name, value in vars(module).items() if is_function(value)}
    has_framework = b"LightningModule" in source or has_trainer_call([source])
    return names.isdisjoint(PORTED_FUNCTIONS) and not has_framework


def trains_at_import(path: Path, *other_cures: str) -> ScriptError:
    return ScriptError(
        f"{path.name} trains while it is imported", hint=[MAIN_BLOCK_CURE, *other_cures]
    )

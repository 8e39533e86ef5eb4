"""Keeps both programs of a comparison from changing the user's files."""

import contextlib
import importlib
import os
from pathlib import Path

from convoy_worker.script import hook_files


def discard_writes(scratch: Path) -> None:
    """Applies to this process and its forks. Several processes may share `scratch`."""
    # Its writer is patched only if it has been imported.
    with contextlib.suppress(ImportError):
        importlib.import_module("safetensors.torch")
    hook_files.cover([Path("/")])
    scratch.mkdir(exist_ok=True)
    with hook_files.locking(scratch):
        hook_files.discard_until_exit(scratch)
    os.register_at_fork(after_in_child=hook_files.cover_this_fork)

"""Finds the line of the user's code that is responsible for something, so that the exporter's error
messages can quote it.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import linecache
import os
import re
import sysconfig
import weakref
from collections.abc import Iterator
from typing import Any
from unittest import mock

import torch
from torch import nn

# The BatchNorm layers that were created, keyed by `(id(layer), source line)`.
ORIGINS: weakref.WeakValueDictionary[tuple[int, str], nn.Module] = weakref.WeakValueDictionary()


def is_ours(file: str) -> bool:
    """Whether `file` belongs to the exporter or to Python's standard library."""
    if is_installed(file):
        return False
    folders = (os.path.dirname(is_ours.__code__.co_filename), sysconfig.get_path("stdlib"))
    return file.startswith(("<", *(folder + os.sep for folder in folders))) or file.endswith(
        "__main__.py"
    )


def is_installed(file: str) -> bool:
    """Whether `file` belongs to an installed package, such as torch."""
    return "-packages" + os.sep in file or file.startswith(
        os.path.dirname(os.path.dirname(torch.__file__)) + os.sep
    )


@functools.cache
def is_users(file: str) -> bool:
    return not is_ours(file) and not is_installed(file)


def shown(file: str, line: int) -> str:
    """Formats a source line as the prefix of a message: its location, then its text."""
    return (
        f"{min(file, os.path.relpath(file), key=len)}:{line}, "
        f"`{linecache.getline(file, line).strip()}`: "
    )


def current_line() -> str:
    """The innermost line of user code on the current stack, or "" if there is none."""
    frame = inspect.currentframe()
    while frame and not is_users(frame.f_code.co_filename):
        frame = frame.f_back
    return shown(frame.f_code.co_filename, frame.f_lineno) if frame else ""


def traced_line(stack_trace: str | None) -> str | None:
    """The innermost line of user code in the stack trace of an exported call."""
    frames = [
        (file, int(line))
        for file, line in re.findall(r'File "(.+)", line (\d+)', stack_trace or "")
        if is_users(file)
    ]
    if not frames:
        return None
    file, line = frames[-1]
    return f"{os.path.basename(file)}:{line}, `{linecache.getline(file, line).strip()}`"


def definition(function: Any) -> str:
    """The line at which `function` is defined, or "" if it has no Python source."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    return shown(code.co_filename, code.co_firstlineno) if code else ""


def origin(layer: nn.Module) -> str:
    """The line that created a BatchNorm layer, or "" if unknown, as for a copied layer."""
    return next((line for (_, line), made in ORIGINS.items() if made is layer), "")


@contextlib.contextmanager
def recording_origins() -> Iterator[None]:
    """Records in `ORIGINS` which line creates each BatchNorm layer."""
    base = nn.modules.batchnorm._BatchNorm
    plain = base.__init__

    @functools.wraps(plain)
    def initialise(self: nn.Module, *arguments: Any, **options: Any) -> None:
        plain(self, *arguments, **options)
        ORIGINS[id(self), current_line()] = self

    with mock.patch.object(base, "__init__", initialise):
        yield

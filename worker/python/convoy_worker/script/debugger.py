"""Runs `pdb` on the user's code while a training step is replayed. It stops at the start of one
chosen data shard (a fixed part of the batch), and after an exception.
"""

import contextlib
import os
import pdb  # noqa: T100 - running it is the purpose of this module
import sys
import traceback
import types
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from convoy_worker.process.errors import Code, ConvoyError, ScriptError
from convoy_worker.process.job_code import is_job_code
from convoy_worker.tensors.compilation import without_compilation

# The library functions to stop at if a step runs none of the script's own code, as with a Trainer.
LIBRARY_ENTRIES = ("compute_loss", "training_step")
SKIPPED_MODULES = ("convoy_worker*", "contextlib")


class Debugger:
    def __init__(self, script: Path, shard: int, terminal: str) -> None:
        """`terminal` is the path of the standard input of the user's `convoy` command."""
        self.script = script
        # The shard to stop in. Set to None after the first stop, since a step may be run twice.
        self.shard: int | None = shard
        # Set by `examine`, once the user has quit or an exception has been examined.
        self.has_ended = False
        # What `close` undoes.
        self.exits = contextlib.ExitStack()
        # The worker's own standard input carries its requests, so replace it until `close`.
        try:
            commands = os.open(terminal, os.O_RDONLY)
        except OSError as error:
            raise ScriptError(
                f"the debugger can't read the standard input ({error.strerror})",
                hint="run this in a terminal, or pipe commands into it",
                code=Code.INVALID_USAGE,
            ) from None
        self.exits.callback(os.dup2, os.dup(0), 0)
        os.dup2(commands, 0)
        self.exits.enter_context(without_compilation())
        self.session: Any = pdb.Pdb(skip=SKIPPED_MODULES, nosigint=True)
        self.session.reset()

    def close(self) -> bool:
        """Returns whether the step ended early: the user quit, or has examined an exception."""
        self.exits.close()
        return self.has_ended

    @contextlib.contextmanager
    def watching_shard(self, shard: int) -> Iterator[None]:
        """If this is the chosen shard, stops at the first call of user code inside the block."""
        with self.examining_exceptions(f"data shard {shard}"):
            if shard == self.shard:
                self.shard = None
                sys.settrace(self.stop_at_entry)
            try:
                yield
            finally:
                sys.settrace(None)

    @contextlib.contextmanager
    def examining_exceptions(self, subject: str) -> Iterator[None]:
        try:
            yield
        except (Exception, SystemExit) as error:
            self.examine(error, subject)
            raise

    def stop_at_entry(self, frame: types.FrameType, _event: str, _argument: object) -> Any:
        """A `sys.settrace` function that hands the first frame of the user's code to `pdb`."""
        code = frame.f_code
        if not is_job_code(code.co_filename, self.script) and code.co_name not in LIBRARY_ENTRIES:
            return None
        self.session.set_trace(frame)
        return self.session.trace_dispatch

    def examine(self, error: BaseException, subject: str) -> None:
        """Opens `pdb` at the exception, unless the user's `quit` command has caused it."""
        # An exception passes through several nested contexts; examine it only once.
        if self.has_ended or isinstance(error, ConvoyError):
            return
        self.has_ended = True
        if self.session.quitting:
            return
        print(
            f"{subject} raised {''.join(traceback.format_exception_only(error)).strip()}",
            flush=True,
        )
        pdb.post_mortem(until_job_code(error.__traceback__, self.script))


def until_job_code(first: types.TracebackType | None, script: Path) -> types.TracebackType | None:
    """Trims the traceback to the span from the first to the last frame of the user's code, so that
    the debugger opens at the user's line instead of inside Convoy or a library.
    """
    entries = []
    while first:
        entries.append(first)
        first = first.tb_next
    job_indexes = [
        index
        for index, entry in enumerate(entries)
        if is_job_code(entry.tb_frame.f_code.co_filename, script)
    ]
    if job_indexes:
        entries = entries[job_indexes[0] : job_indexes[-1] + 1]
    chain = None
    for entry in reversed(entries):
        chain = types.TracebackType(chain, entry.tb_frame, entry.tb_lasti, entry.tb_lineno)
    return chain

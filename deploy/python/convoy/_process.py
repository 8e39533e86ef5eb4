"""The `convoy run` process behind a job on this machine."""

import os
import re
import subprocess
import sys
import tempfile
import threading
import weakref
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from ._command import ConvoyError, exit_text, spawn, with_code

POLL_INTERVAL_S = 0.02
# How `convoy finish` announces the code after a Trainer's call, whose output follows.
FINISH_LINE = "\nrunning the rest of the script"
# The error of `convoy finish`. The script's output before it may end within a line.
FINISH_ERROR = re.compile("^error: |error: the rest of the script", re.MULTILINE)


def warning_lines(log: str) -> Iterator[str]:
    """Yields each warning in `log`, with the indented lines that continue it."""
    is_warning = False
    for line in log.splitlines():
        is_warning = line.startswith("warning: ") or (is_warning and line.startswith("  "))
        if is_warning:
            yield line + "\n"


class RunProcess:
    """Starts `convoy run`. The constructor returns once other commands can reach the run's job."""

    def __init__(self, arguments: Sequence[str]) -> None:
        # Unlike a pipe, a file never blocks the run, and stays writable after Python has exited.
        self._log = tempfile.TemporaryFile()  # noqa: SIM115
        weakref.finalize(self, self._log.close)
        self._has_warned = False
        with tempfile.TemporaryDirectory() as folder:
            id_file = Path(folder, "id")
            self._process = spawn(
                ["run", "--plain", f"--id-file={id_file}", *arguments], self._log, self._log
            )
            # Reap the process when it exits, even if nobody calls `wait`.
            threading.Thread(target=self._process.wait, daemon=True).start()
            try:
                # The run writes the job's id to the file once other commands can reach the job.
                while self._process.poll() is None and not id_file.exists():
                    with suppress(subprocess.TimeoutExpired):
                        self._process.wait(POLL_INTERVAL_S)
            except BaseException:
                # Stop the run, because the caller will get no handle with which to control it.
                self._process.terminate()
                raise
            if not id_file.exists():
                raise with_code(ConvoyError(self.wait(None) or "`convoy run` started no job"))
            self.job = id_file.read_text().strip()

    def wait(self, timeout: float | None) -> str:
        """Waits for the exit, and prints the run's warnings and the output of the rest of a
        Trainer script once.

        Returns the run's error message, or "" if there is none. The job's state may lack this
        error.
        """
        code = self._process.wait(timeout)
        log = os.pread(self._log.fileno(), os.fstat(self._log.fileno()).st_size, 0)
        training, line, rest = ("\n" + log.decode(errors="replace")).partition(FINISH_LINE)
        progress, _, error = training.partition("\nerror: ")
        # The script may print such a line too, so only the last one of a failed run counts.
        if code > 0 and (starts := [match.start() for match in FINISH_ERROR.finditer(rest)]):
            rest, error = rest[: starts[-1]], rest[starts[-1] :].removeprefix("error: ")
        if not self._has_warned:
            self._has_warned = True
            sys.stderr.writelines(warning_lines(progress))
            if line:
                print((line + rest).strip())
        is_unexplained = code < 0 or (code > 0 and line and not error)
        return exit_text(code) if is_unexplained else error.strip()

"""Collects the warnings about a user's script. They appear in the output of `convoy new` and
`convoy validate`, and in the worker's log.
"""

import os
from typing import Protocol

from convoy_worker.process.errors import Code, ConvoyError

# `convoy run` shows the warnings whose JSON follows this in the log; see
# `cli/launch/src/run/script_warnings.rs`.
MARKER = "script warning: "


class Warn(Protocol):
    """The type of `WarningLog.warn`."""

    def __call__(self, code: Code, headline: str, *hints: str) -> None: ...


class WarningLog:
    def __init__(self) -> None:
        # By log line. Each step and each rank may raise the same warning, but it is kept once.
        self.warnings: dict[str, ConvoyError] = {}
        # The number of warnings that `new_lines` has returned.
        self.logged = 0
        self.worker_pid = os.getpid()

    def warn(self, code: Code, headline: str, *hints: str) -> None:
        self.add(ConvoyError(headline, hint=hints, code=code))

    def add(self, problem: ConvoyError) -> None:
        """Records `problem` as a warning. A forked loader prints it, since its log is a copy."""
        line = MARKER + problem.diagnostic_json(is_warning=True)
        if line not in self.warnings and os.getpid() != self.worker_pid:
            os.write(2, f"{line}\n".encode(errors="replace"))
        self.warnings.setdefault(line, problem)

    def diagnostics(self) -> list[str]:
        """Each warning as the JSON of Rust's `Diagnostic`."""
        return [problem.diagnostic_json(is_warning=True) for problem in self.warnings.values()]

    def new_lines(self) -> list[str]:
        """Returns the log lines that the worker has not written yet."""
        new = list(self.warnings)[self.logged :]
        self.logged += len(new)
        return new

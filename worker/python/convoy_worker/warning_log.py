"""Collects the warnings about a script, for the report of a check and for the worker's log."""

import os

# `convoy run` shows the lines of the log that have this; see `cli/launch/src/run/script_warnings.rs`.
MARKER = "script warning: "


class WarningLog:
    def __init__(self) -> None:
        self.warnings: list[str] = []
        self.logged = 0
        self.worker_pid = os.getpid()

    def warn(self, warning: str) -> None:
        """Also works in a loader, whose list the worker never sees."""
        if os.getpid() == self.worker_pid:
            self.warnings.append(warning)
        else:
            os.write(2, f"{log_line(warning)}\n".encode(errors="replace"))

    def warn_once(self, warning: str) -> None:
        """For a warning that each step may give."""
        if warning not in self.warnings:
            self.warn(warning)

    def new_lines(self) -> list[str]:
        """What the worker has not logged yet."""
        # A script with ranks gives the same warnings for each of them.
        distinct = list(dict.fromkeys(self.warnings))
        new = distinct[self.logged :]
        self.logged = len(distinct)
        return [log_line(warning) for warning in new]


def log_line(warning: str) -> str:
    return MARKER + warning.replace("\n", ". ")

"""Collects the warnings about a user's script. They appear in the output of `convoy new` and
`convoy validate`, and in the worker's log.
"""

import os

# `convoy run` shows the log lines that contain this marker; see
# `cli/launch/src/run/script_warnings.rs`.
MARKER = "script warning: "


class WarningLog:
    def __init__(self) -> None:
        self.warnings: list[str] = []
        # How many distinct warnings `new_lines` has returned.
        self.logged = 0
        self.worker_pid = os.getpid()

    def warn(self, warning: str) -> None:
        """Records a warning. A forked loader prints it instead, since its list is a mere copy."""
        if os.getpid() == self.worker_pid:
            self.warnings.append(warning)
        else:
            os.write(2, f"{log_line(warning)}\n".encode(errors="replace"))

    def warn_once(self, warning: str) -> None:
        """Like `warn`, but skips duplicates. Use this for warnings that every step may raise."""
        if warning not in self.warnings:
            self.warn(warning)

    def new_lines(self) -> list[str]:
        """Returns the log lines that the worker has not written yet."""
        # Remove duplicates, since a script with ranks raises the same warnings for each rank.
        distinct = list(dict.fromkeys(self.warnings))
        new = distinct[self.logged :]
        self.logged = len(distinct)
        return [log_line(warning) for warning in new]


def log_line(warning: str) -> str:
    return MARKER + warning.replace("\n", ". ")

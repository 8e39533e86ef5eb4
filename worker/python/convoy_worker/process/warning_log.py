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
        # Those warnings that say that Convoy trains differently from the script on its own.
        self.changes: set[str] = set()
        # The warnings that `new_lines` has returned.
        self.logged: set[str] = set()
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

    def warn_of_change(self, warning: str) -> None:
        """Like `warn_once`, for something that changes the training, such as an ignored hook."""
        self.changes.add(warning)
        self.warn_once(warning)

    def by_importance(self) -> list[str]:
        """Each warning once, with those about changed training first."""
        # A script with ranks raises the same warnings for each rank.
        distinct = dict.fromkeys(self.warnings)
        return sorted(distinct, key=lambda warning: warning not in self.changes)

    def new_lines(self) -> list[str]:
        """Returns the log lines that the worker has not written yet."""
        new = [warning for warning in self.by_importance() if warning not in self.logged]
        self.logged.update(new)
        return [log_line(warning) for warning in new]


def log_line(warning: str) -> str:
    return MARKER + warning.replace("\n", ". ")

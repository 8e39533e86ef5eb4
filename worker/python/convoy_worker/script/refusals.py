"""Collects the *refusals* of a script: features that change its training, and that Convoy can't
run. A job with one trains only if its spec lists the feature's name in `python.accept`.

The script check reports them and goes on, so that `convoy new` can still write a spec. A worker
calls `enforce` once the script has loaded.
"""

import json
from collections.abc import Iterable
from typing import Protocol

from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.warning_log import Warn

# These features may first show in a step that the check does not run.
LATE_FEATURES = (
    "averaged_buffers",
    "changed_data",
    "collectives",
    "global_rank",
    "new_tensors",
    "not_finite_state",
    "on_train_batch_start",
    "parent_scheduler",
    "sampler_length",
    "sampler_seed",
    "should_epoch_stop",
    "tracker_uploads",
    "uncleared_gradients",
    "unsaved_attributes",
    "unsaved_optimizer",
)


class Refuse(Protocol):
    """The type of `Refusals.refuse`."""

    def __call__(self, name: str, what_changes: str, *hints: str) -> None: ...


def refuse_nothing(name: str, what_changes: str, *hints: str) -> None:
    """A `Refuse` for code whose results don't reach the job."""


class Refusals:
    def __init__(self, accepted: list[str]) -> None:
        self.accepted = accepted
        # What changes in the training, by the name of each feature that was found.
        self.found: dict[str, list[str]] = {}
        self.hints: list[str] = []
        self.is_enforced = False

    def refuse(self, name: str, what_changes: str, *hints: str) -> None:
        """For a feature that changes the training, and that Convoy can't run. `name` is its entry
        in `python.accept`. This returns, so the caller must go on without the feature.
        """
        changes = self.found.setdefault(name, [])
        if what_changes in changes:
            return
        changes.append(what_changes)
        if name not in self.accepted:
            self.hints += hints
        if self.is_enforced:
            self.enforce()

    def enforce(self) -> None:
        """Raises if a feature is not accepted. From now on, `refuse` does so too."""
        self.is_enforced = True
        if error := self.error():
            raise error

    def error(self) -> ScriptError | None:
        """One error for all features that are not accepted."""
        refused = [name for name in self.found if name not in self.accepted]
        if not refused:
            return None
        names = json.dumps([*self.accepted, *refused])
        error = ScriptError(
            "the script would train differently under Convoy",
            hint=[f"to train anyway, set python.accept = {names}", *dict.fromkeys(self.hints)],
            code=Code.CHANGED_TRAINING,
        )
        error.causes = [change for name in refused for change in self.found[name]]
        return error

    def accepted_among(self, names: Iterable[str]) -> str | None:
        return next((name for name in names if name in self.accepted), None)

    def accepted_notes(self) -> list[str]:
        return [
            f"accepted: {change}" for name in self.accepted for change in self.found.get(name, [])
        ]

    def warn_of_unused_names(self, warn: Warn) -> None:
        # `--set` accepts its key, such as `training.epochs`, even if the script has the same value.
        features = [name for name in self.accepted if "." not in name]
        if unused := [name for name in features if name not in (*self.found, *LATE_FEATURES)]:
            warn(
                Code.INVALID_VALUE,
                f"python.accept lists {json.dumps(unused)}, but the check found no such feature",
                "correct the name, or remove it",
            )

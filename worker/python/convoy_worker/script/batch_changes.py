"""The points at which a *fork* (a job that continues another's checkpoint) or one of its ancestors
has changed the batches. Such a fork numbers its steps as a job that had its batches from the start,
so the counts of steps in its state must be converted; see `common/src/spec/batch_change.rs`.
"""

from typing import Any, NamedTuple


class BatchChange(NamedTuple):
    # The completed steps at the change, as the jobs before and after it count them.
    old_step: int
    new_step: int

    def convert(self, count: int) -> int:
        """Converts a count that grows in proportion to the steps."""
        return round(count * self.new_step / self.old_step)


class BatchChanges:
    def __init__(self, spec: dict[str, Any]) -> None:
        fork = spec.get("fork", {})
        entries = fork.get("batch_changes", [])
        # Oldest first.
        self.all = [BatchChange(entry["old_step"], entry["new_step"]) for entry in entries]
        # The change between the parent's state and this job, if any.
        self.own: BatchChange | None = None
        if entries and (entries[-1]["job"], entries[-1]["new_step"]) == (fork["job"], fork["step"]):
            self.own = self.all[-1]
        # How many more steps were really trained than the job's step numbers say.
        self.extra_steps = sum(change.old_step - change.new_step for change in self.all)

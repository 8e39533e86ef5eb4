"""Finds hooks that change a dataset, a transform or a collator, as a curriculum does. Convoy loads
batches ahead and in other processes, so such a change would reach only some of the batches.
"""

import contextlib
import numbers
from collections.abc import Iterator
from typing import Any

from torch.utils.data import DataLoader

from convoy_worker.frameworks.reachable import DataSearch
from convoy_worker.ranks.tracking.baseline import is_same
from convoy_worker.ranks.tracking.kinds import Kind
from convoy_worker.script.script import Script

# Those nearest to the datasets come first.
MAX_WATCHED_OBJECTS = 64


class DataSettings:
    """All of a worker's ranks share this, as they share the datasets."""

    def __init__(self, script: Script, data: DataSearch) -> None:
        self.script = script
        holders = [value for value in data.objects.values() if data.kind_of(value) is Kind.HOLDER]
        self.objects = list(filter(has_settings, holders))[:MAX_WATCHED_OBJECTS]
        self.running_ranks = 0
        # The attributes of each object before the step.
        self.earlier: list[dict[str, Any]] = []

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """A context around each rank's step. The last rank to finish undoes any change."""
        if not self.running_ranks:
            self.earlier = [dict(vars(value)) for value in self.objects]
        self.running_ranks += 1
        try:
            yield
        finally:
            self.running_ranks -= 1
            changed = [] if self.running_ranks else self.undo_changes()
        for setting in changed:
            self.script.refuse_unless_accepted(
                "changed_data",
                f"a hook changes {setting}, which has no effect on the training batches",
                "give the dataset a method set_epoch(epoch), and make the change there",
            )

    def undo_changes(self) -> list[str]:
        changed = []
        for value, earlier in zip(self.objects, self.earlier, strict=True):
            attributes = vars(value)
            for name, setting in earlier.items():
                if not is_same(setting, attributes.get(name)) and is_setting(name, setting):
                    attributes[name] = setting
                    # Convoy calls `set_epoch` too, in the processes that load the batches.
                    if not ("epoch" in name and hasattr(value, "set_epoch")):
                        changed.append(f"{type(value).__name__}.{name}")
        return changed


def has_settings(value: Any) -> bool:
    return bool(type(value).__dictoffset__) and not issubclass(type(value), DataLoader | dict)


def is_setting(name: str, value: Any) -> bool:
    """Other attributes may be caches, which reading a validation sample fills."""
    is_simple = isinstance(value, numbers.Number | str | tuple) or callable(value)
    return is_simple and not name.startswith("_")

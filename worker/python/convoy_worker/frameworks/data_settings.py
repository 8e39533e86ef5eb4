"""Finds hooks that change a dataset, a transform or a collator, as a curriculum does. Convoy loads
batches ahead and in other processes, so such a change would reach only some of the batches.
"""

import contextlib
import numbers
from collections.abc import Iterator
from typing import Any, NamedTuple

from torch.utils.data import DataLoader

from convoy_worker.distributed.rank import Rank
from convoy_worker.frameworks.reachable import DataSearch
from convoy_worker.objects.contents import is_same
from convoy_worker.objects.kinds import Kind
from convoy_worker.script.script import Script

# Those nearest to the datasets come first.
MAX_WATCHED_OBJECTS = 64


class Change(NamedTuple):
    owner: Any
    name: str
    value: Any


class DataSettings:
    """All of a worker's ranks share this, as they share the datasets. Each rank sees only its own
    changes, so that its results don't depend on which ranks share its worker.
    """

    def __init__(self, script: Script, data: DataSearch) -> None:
        self.script = script
        holders = [value for value in data.objects.values() if data.kind_of(value) is Kind.HOLDER]
        self.objects = list(filter(has_settings, holders))[:MAX_WATCHED_OBJECTS]
        # For each rank that is within a step, what it had changed at the end of its latest turn.
        self.changes: dict[Rank, list[Change]] = {}
        # The attributes of each object before the step.
        self.earlier: list[dict[str, Any]] = []
        Rank.world.switch_hooks.append(self.switch_to)

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """A context around each rank's step, at whose end the rank's changes are undone."""
        rank = Rank.current
        if not self.changes:
            self.earlier = [dict(vars(value)) for value in self.objects]
        self.changes[rank] = []
        try:
            yield
        finally:
            del self.changes[rank]
            changes = self.undo_changes()
        for owner, name, _ in changes:
            # Convoy calls `set_epoch` too, in the processes that load the batches.
            if "epoch" in name and hasattr(owner, "set_epoch"):
                continue
            self.script.refuse_unless_accepted(
                "changed_data",
                f"a hook changes {type(owner).__name__}.{name}, which has no effect on the "
                "training batches",
                "give the dataset a method set_epoch(epoch), and make the change there",
            )

    def switch_to(self, rank: Rank) -> None:
        if Rank.current in self.changes:
            self.changes[Rank.current] = self.undo_changes()
        for change in self.changes.get(rank, ()):
            vars(change.owner)[change.name] = change.value

    def undo_changes(self) -> list[Change]:
        changes = []
        for value, earlier in zip(self.objects, self.earlier, strict=True):
            attributes = vars(value)
            for name, setting in earlier.items():
                if is_changed_setting(name, setting, attributes.get(name)):
                    changes.append(Change(value, name, attributes.get(name)))
                    attributes[name] = setting
        return changes


def has_settings(value: Any) -> bool:
    return bool(type(value).__dictoffset__) and not issubclass(type(value), DataLoader | dict)


def is_changed_setting(name: str, earlier: Any, value: Any) -> bool:
    """False for what may be a cache, which reading a validation sample fills."""
    if name.startswith("_") or is_same(earlier, value):
        return False
    is_simple = isinstance(value, numbers.Number | str | tuple) or callable(value)
    return earlier is not None or is_simple

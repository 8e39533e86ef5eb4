"""Saves what steps change in the objects of libraries that have no `state_dict`, such as an
Accelerator. `setup()` need not return these objects, because their constructors register them.
"""

import copy
import sys
from typing import Any

from convoy_worker.distributed.rank import Rank
from convoy_worker.process.errors import Code, ScriptError


class LibraryState:
    """Only the values that differ from those after `setup()` are saved. A fork therefore gets its
    own settings, and a checkpoint without these entries can be loaded.
    """

    def __init__(self, rank: Rank, others: dict[str, Any]) -> None:
        """Call this after `setup()`. `others` are the state's objects with a `state_dict`."""
        refuse_prepared_loaders(others)
        # The brackets keep these paths apart from those of the script's entries.
        self.parts = {
            f"<{type(part).__name__} {number}>": part
            for number, part in enumerate(rank.library_parts)
        }
        self.initial = {path: copy.deepcopy(part.read()) for path, part in self.parts.items()}
        self.prepared_paths = [
            path for path, value in others.items() if is_prepared_scheduler(value)
        ]
        # The restored state of the scheduler inside each prepared one, by the path of the former.
        # Stored checkpoints may lack it in the shared part.
        self.schedules: dict[str, Any] = {}

    def objects(self) -> list[Any]:
        return [value for part in self.parts.values() for value in part.objects()]

    def describe(self) -> dict[str, Any]:
        """Entries to store beside those of the objects with a `state_dict`."""
        described = {}
        for path, part in self.parts.items():
            initial = self.initial[path]
            changes = {key: value for key, value in part.read().items() if value != initial[key]}
            if changes:
                described[path] = changes
        return described

    def restore(self, stored: dict[str, Any]) -> None:
        for path, part in self.parts.items():
            part.write(copy.deepcopy(self.initial[path]) | stored.get(path, {}))
        self.schedules = {f"{path}.scheduler": stored[path] for path in self.prepared_paths}


def refuse_prepared_loaders(others: dict[str, Any]) -> None:
    """Accelerate's wrapper of a loader always has a `state_dict` method, which usually fails."""
    module = sys.modules.get("accelerate.data_loader")
    if module is None:
        return
    for path, value in others.items():
        if isinstance(value, module.DataLoaderAdapter) and not value.use_stateful_dataloader:
            raise ScriptError(
                f"the state entry {path} is a prepared DataLoader, which can't be saved",
                hint="remove it, and return its dataset from dataset(); step() gets the batches",
                code=Code.UNSAVED_STATE,
            )


def is_prepared_scheduler(value: Any) -> bool:
    """Whether `value` is Accelerate's wrapper of a scheduler."""
    module = sys.modules.get("accelerate.scheduler")
    return module is not None and isinstance(value, module.AcceleratedScheduler)

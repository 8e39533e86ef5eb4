"""The entry of a rank's state that saves what a Trainer's callbacks and hooks change.

It saves attributes, and not the callbacks' `state_dict`s. Those are written for a restart between
epochs, in which `on_fit_start` runs again, and they often leave out averaged weights or counters.
"""

import contextlib
import numbers
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from typing import Any

from torch import nn
from torch.utils.data import DataLoader

from convoy_worker.distributed.rank import Rank
from convoy_worker.frameworks.copying import TrainerCopier
from convoy_worker.frameworks.reachable import DataSearch
from convoy_worker.ranks.snapshot import read_rank_zero
from convoy_worker.ranks.state import RankState
from convoy_worker.ranks.tracking import kinds
from convoy_worker.ranks.tracking.baseline import Scope, is_same
from convoy_worker.ranks.tracking.tracker import Tracker
from convoy_worker.tensors.packing import Tensors

TRAINER_PACKAGES = (
    "accelerate",
    "lightning",
    "lightning_fabric",
    "pytorch_lightning",
    "transformers",
)
# The objects of datasets whose settings are compared around each step.
MAX_WATCHED_OBJECTS = 64
# By the id of each dict that `load_rank_zero` has filled. These remember its initial contents.
LOADED_STATES: dict[int, RankState] = {}


class CallbackState(Tracker):
    def __init__(
        self,
        copier: TrainerCopier,
        trainer: Any,
        callbacks: Iterable[Any],
        parts: dict[str, Any] | None = None,
        constants: dict[str, Any] | None = None,
        ignored: Collection[str] = (),
    ) -> None:
        """Saves the model, the callbacks, `parts`, the Trainer's attributes, and the variables that
        hooks use, at any depth. It stops at `constants`, at the library's objects that the Trainer
        holds directly, and at the attributes in `ignored`, such as "trainer._loaders".
        """
        self.script = copier.script
        self.watched_data = watched_objects(copier.reachable.data)
        own = {"trainer": trainer, "globals": copier.namespace}
        roots = name_callbacks(callbacks) | (parts or {}) | own
        library_objects = {
            f"trainer.{name}": value
            for name, value in vars(trainer).items()
            if is_part_of_trainer(type(value))
        }
        constants = (constants or {}) | library_objects
        super().__init__(Scope(roots, constants, copier.shared, frozenset(ignored)))

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Convoy loads batches ahead and in other processes, which miss a hook's change."""
        earlier = [dict(vars(value)) for value in self.watched_data]
        yield
        for value, attributes in zip(self.watched_data, earlier, strict=True):
            for name, setting in attributes.items():
                if not is_same(setting, vars(value).get(name)) and is_setting(name, setting):
                    self.refuse_changed_data(f"{type(value).__name__}.{name}")

    def refuse_changed_data(self, setting: str) -> None:
        assert self.script
        self.script.refuse_unless_accepted(
            "changed_data",
            f"a hook changes {setting}, which does not reach the processes that load the batches",
            "give the dataset a method set_epoch(epoch), and make the change there",
        )


def name_callbacks(callbacks: Iterable[Any]) -> dict[str, Any]:
    named = {}
    counts: Counter[str] = Counter()
    for callback in callbacks:
        name = type(callback).__name__
        counts[name] += 1
        named[name if counts[name] == 1 else f"{name}#{counts[name]}"] = callback
    return named


def is_part_of_trainer(cls: type) -> bool:
    if issubclass(cls, nn.Module | dict) or kinds.has_base(cls, ("LightningDataModule",)):
        return False
    return kinds.is_from(cls, TRAINER_PACKAGES) and not kinds.has_base(cls, kinds.CALLBACK_CLASSES)


def watched_objects(data: DataSearch) -> list[Any]:
    """The datasets, transforms and collators."""
    watched = []
    for value in data.objects.values():
        cls: type = type(value)
        is_object = data.kind_of(value) is kinds.Kind.HOLDER and cls.__dictoffset__
        if is_object and not issubclass(cls, DataLoader | dict):
            watched.append(value)
        if len(watched) == MAX_WATCHED_OBJECTS:
            break
    return watched


def is_setting(name: str, value: Any) -> bool:
    """Other attributes may be caches, which reading a validation sample fills."""
    is_simple = isinstance(value, numbers.Number | str | tuple) or callable(value)
    return is_simple and not name.startswith("_")


def load_rank_zero(root: dict[str, Any], tensors: Tensors) -> None:
    """Loads a checkpoint in a process without other ranks. `root` is a dict like the one that
    `setup()` returned in the job, and must be unchanged before the first call.
    """
    # Each activation exchanges values between the rank's variables and the script's.
    Rank.current.activate()
    if id(root) not in LOADED_STATES:
        LOADED_STATES[id(root)] = RankState(root, Rank.current, ())
    LOADED_STATES[id(root)].restore(read_rank_zero(tensors))
    Rank.current.activate()

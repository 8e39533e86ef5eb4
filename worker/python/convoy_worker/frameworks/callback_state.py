"""The entry of a rank's state that saves what a Trainer's callbacks and hooks change.

It saves attributes, and not the callbacks' `state_dict`s. Those are written for a restart between
epochs, in which `on_fit_start` runs again, and they often leave out averaged weights or counters.
"""

import contextlib
from collections import Counter
from collections.abc import Collection, Iterable
from typing import Any

from torch import Tensor, nn

from convoy_worker.distributed.rank import Rank
from convoy_worker.frameworks.copying import TrainerCopier
from convoy_worker.objects import kinds
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.ranks.snapshot import read_rank_zero
from convoy_worker.ranks.state import RankState
from convoy_worker.ranks.tracking.baseline import Scope
from convoy_worker.ranks.tracking.tracker import Tracker, is_stepped
from convoy_worker.script.hardware import OPTIONS_ATTRIBUTE
from convoy_worker.tensors.packing import Tensors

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
        self.data_settings = copier.data_settings
        own = {"trainer": trainer, "globals": Rank.current.variables}
        roots = name_callbacks(callbacks) | (parts or {}) | own
        library_objects = {
            f"trainer.{name}": value
            for name, value in vars(trainer).items()
            if is_part_of_trainer(type(value))
        }
        constants = (constants or {}) | library_objects
        ignored = frozenset([*ignored, f"trainer.{OPTIONS_ATTRIBUTE}"])
        super().__init__(Scope(roots, constants, copier.shared, ignored))
        # A process without ranks uses the originals themselves.
        self.originals = list(copier.roots.values()) if Rank.current.is_trained else []

    def start(
        self, modules: dict[str, nn.Module], saved: dict[str, Any], members: list[Tensor]
    ) -> None:
        super().start(modules, saved, members)
        for original in self.originals:
            if (path := self.baseline.paths.get(id(original))) in self.baseline.nodes:
                raise ScriptError(
                    f"Convoy copies the {type(original).__name__} for each data shard, but {path} "
                    "still refers to the original, which is never trained",
                    hint="set that reference in a hook that runs when training starts",
                    code=Code.UNSUPPORTED_FEATURE,
                )

    def watching(self) -> contextlib.AbstractContextManager[None]:
        return self.data_settings.watching() if self.data_settings else super().watching()


def name_callbacks(callbacks: Iterable[Any]) -> dict[str, Any]:
    named = {}
    counts: Counter[str] = Counter()
    for callback in callbacks:
        name = type(callback).__name__
        counts[name] += 1
        named[name if counts[name] == 1 else f"{name}#{counts[name]}"] = callback
    return named


def is_part_of_trainer(cls: type) -> bool:
    """False for what a subclass may add from the same packages, such as a second optimizer."""
    if issubclass(cls, nn.Module | dict) or is_stepped(cls):
        return False
    is_from_script = kinds.has_base(cls, ("LightningDataModule", *kinds.CALLBACK_CLASSES))
    return kinds.is_from(cls, kinds.TRAINER_PACKAGES) and not is_from_script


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

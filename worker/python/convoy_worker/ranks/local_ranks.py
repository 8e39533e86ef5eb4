"""Builds the ranks that a worker runs for a script with `python.ranks`, and keeps them up to date.

Each rank has its own *state*: the dict with the model, optimizer and so on that the script's
`setup()` returns. The *snapshot* is the worker's copy of the state of all ranks after the last
complete step. It has one copy of the weights and of the *shared* part (optimizers and schedulers),
and each rank's *private* part (the rest, such as buffers).

**Invariant:** the built ranks are only a cache of the snapshot, so any of them may be released
between steps. A rank is *valid* while its `version` equals the snapshot's, and `get` restores an
invalid one. Code that changes a rank must call `mark_changed` first; no other undo is needed.
"""

import contextlib
import gc
import weakref
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor
from torch.overrides import TorchFunctionMode

from convoy_worker.distributed import pending_gradients
from convoy_worker.distributed.peers import Peers
from convoy_worker.distributed.rank import Rank
from convoy_worker.objects.attributes import Attributes, global_ids
from convoy_worker.process.errors import ScriptError, StateMismatch, noting
from convoy_worker.process.known_errors import Note
from convoy_worker.ranks.frozen import NOTHING_UNCHANGED, Checksums, Comparison
from convoy_worker.ranks.originals import is_mutable
from convoy_worker.ranks.snapshot import Recipe, Snapshot
from convoy_worker.ranks.state import Captured, RankState
from convoy_worker.ranks.unsaved_entries import UnsavedEntries
from convoy_worker.script import hook_files
from convoy_worker.script.script import Script
from convoy_worker.script.seeding import Seeder
from convoy_worker.state.encoding import JSON_NAME, Encoder
from convoy_worker.state.schedules import follows_metric
from convoy_worker.tensors.gpu import Downloads
from convoy_worker.tensors.packing import Tensors, digest
from convoy_worker.training import kept_metrics

REPEATED_SETUP_NOTE = Note(
    "setup() or model() runs again for each new rank, even after training has started",
    ["reset any globals that the function relies on"],
)


@dataclass
class LocalRank:
    """A rank that is built on this worker. `rank` is its identity in `torch.distributed`."""

    rank: Rank
    state: RankState
    # Seeds the global random generators, and also those in this rank's state.
    seeder: Seeder
    unsaved: UnsavedEntries
    # The version of the snapshot that this rank's state equals; None once the state has changed.
    version: int | None = None
    # Whether the state is still exactly as `setup()` returned it.
    is_as_built: bool = True
    # Those of the frozen weights; None until the rank is first restored.
    checksums: Checksums | None = None

    def mark_changed(self) -> None:
        """Invalidates the rank, so that the next `LocalRanks.get` restores it."""
        self.version = None
        self.is_as_built = False


class ZeroedMemory(TorchFunctionMode):
    """Zeroes new uninitialised tensors, which would otherwise differ between workers until the
    script fills them.
    """

    def __torch_function__(
        self, function: Any, _types: Any, arguments: Any = (), options: Any = None
    ) -> Any:
        result = function(*arguments, **(options or {}))
        if function in (torch.empty, torch.empty_like, Tensor.new_empty):
            result.detach().zero_()
        return result


class LocalRanks:
    def __init__(
        self, script: Script, setup: Callable[[], Any], job_seed: int, settings: object
    ) -> None:
        """Builds rank 0, whose state becomes the job's initial state. `settings` are the values
        that a learning rate scheduler may depend on.
        """
        self.script = script
        self.setup = setup
        self.setup_calls = 0
        self.job_seed = job_seed
        self.setup_seeder = Seeder(job_seed)
        self.setup_seeder.find_generators(Attributes({}, script.modules()))
        # What rank 0 has broadcast outside steps. Every `Rank` gets this same list.
        self.broadcasts: list[Tensor] = []
        # The modules of all ranks built so far, to detect a module that two ranks share.
        self.earlier_modules: weakref.WeakSet[Any] = weakref.WeakSet()
        # The ranks that are in memory, by index.
        self.built: dict[int, LocalRank] = {}
        # The most ranks that may be built at once. Building another one first releases an existing
        # rank.
        self.capacity = Rank.world.size
        state = self.build_first().state
        captured = state.capture()
        # A fork (a new job that starts from this job's checkpoint) replays its schedulers from the
        # start if its recipe differs from this one. A scheduler that follows a metric can't be
        # replayed, so in that case `settings` are left out, and only a change to the initial state
        # counts.
        self.can_replay = not any(map(follows_metric, state.schedulers.values()))
        recipe = Recipe(
            optimizers=digest([captured.shared[JSON_NAME]]),
            settings=digest([Encoder(settings if self.can_replay else None).tensors[JSON_NAME]]),
        )
        trained = {id(weight) for weight in state.optimized_parameters() if weight.requires_grad}
        frozen = {
            name: weight for name, weight in captured.weights.items() if id(weight) not in trained
        }
        self.snapshot = Snapshot(
            Rank.world.size, Rank.world.device, state.order, recipe, frozen, not state.tracker
        )
        no_other_workers = Peers([0], Rank.world.device)
        update = self.snapshot.prepare(
            {0: captured}, is_shadow=False, peers=no_other_workers, downloads=Downloads()
        )
        self.snapshot.replace(update, {})

    def get(self, index: int) -> LocalRank:
        """Returns the rank, after building it or restoring it from the snapshot as needed."""
        local = self.built.get(index)
        if local and local.version == self.snapshot.version:
            return local
        # None if the snapshot has no state for this rank yet. The rank then starts with the
        # per-rank state that `setup()` gives it, so it must be unchanged since it was built.
        private = self.snapshot.private_tensors(index)
        if local is None or (private is None and not local.is_as_built):
            local = self.build(index)
        if private is None:
            private = {
                name: tensor.clone()
                for name, tensor in local.state.capture(with_shared=False).private.items()
            }
        self.restore(local, private)
        local.version = self.snapshot.version
        return local

    def get_as_rank_zero(self, index: int) -> LocalRank:
        """Returns the rank, loaded with rank 0's private part instead of its own. This leaves it
        invalid, so the caller may change it, and the next `get` restores it.
        """
        local = self.built.get(index) or self.build(index)
        private = self.snapshot.private_tensors(0)
        assert private is not None
        local.mark_changed()
        try:
            self.restore(local, private)
        except StateMismatch:
            if index == 0 or not local.state.tracker:
                raise
            # A callback has created some of its objects only on rank 0.
            return self.get_as_rank_zero(0)
        return local

    def restore(self, local: LocalRank, private: dict[str, Tensor]) -> None:
        stored = Captured(self.snapshot.weights, self.snapshot.shared, private)
        with local.rank.activated():
            # An unchanged frozen weight is loaded from itself, which saves an upload from the host.
            unchanged = self.unchanged_frozen_weights(local)
            local.state.restore(stored._replace(weights=stored.weights | unchanged))
            earlier = local.checksums
            latest = self.take_checksums(local)
            # That goes wrong if a module resets its weights before it loads them.
            if earlier and not latest.agrees_with(earlier, unchanged):
                local.state.restore(stored)
                self.take_checksums(local)
        if not self.snapshot.keeps_gradients:
            # Clear the accumulated gradients just restored; see `Snapshot.drop_gradients`.
            pending_gradients.restore(local.state.named_parameters(), {})
        local.is_as_built = False

    def take_checksums(self, local: LocalRank) -> Checksums:
        """The rank's weights must equal the snapshot's."""
        frozen = self.snapshot.frozen
        local.checksums = Checksums(frozen, local.state.weights() if frozen.tensors else {})
        return local.checksums

    def mark_committed(self, local: LocalRank) -> None:
        """Makes a rank valid without a restore, since it already has the snapshot's state."""
        if not self.checksums_of(local):
            self.take_checksums(local)
        local.version = self.snapshot.version

    def checksums_of(self, local: LocalRank) -> Checksums | None:
        """None if they don't belong to the snapshot's present frozen weights."""
        checksums = local.checksums
        is_current = checksums and checksums.version == self.snapshot.frozen.version
        return checksums if is_current else None

    def compare_frozen(
        self, local: LocalRank, weights: Tensors, downloads: Downloads
    ) -> Comparison:
        """Starts comparing the rank's frozen weights with the snapshot's."""
        checksums = self.checksums_of(local)
        return checksums.compare(weights, downloads) if checksums else NOTHING_UNCHANGED

    def unchanged_frozen_weights(self, local: LocalRank) -> Tensors:
        """The rank's own tensors for the frozen weights that equal the snapshot's."""
        if not self.snapshot.frozen.tensors:
            return {}
        weights = local.state.weights()
        downloads = Downloads()
        comparison = self.compare_frozen(local, weights, downloads)
        downloads.wait()
        return {name: weights[name] for name in comparison.unchanged_names()}

    def state_tensors(self, engine: str) -> Tensors:
        """`Snapshot.tensors`, but with the frozen weights of a valid rank if there is one. Hashing
        or sending those needs no upload.
        """
        tensors = self.snapshot.tensors(engine)
        for _, local in sorted(self.built.items()):
            if local.version == self.snapshot.version and local.checksums:
                frozen = local.checksums.weights
                return tensors | {name: weight.detach() for name, weight in frozen.items()}
        return tensors

    def build_first(self) -> LocalRank:
        """Builds rank 0. If its state includes mutable globals, builds it again, so that it has its
        own copies of them.
        """
        # The key "" holds the top-level entries without a `state_dict`; see `StateParts.values`.
        entries = self.build(0, has_snapshot=False).state.initial.values[""]
        rank_globals = Rank.world.globals
        # This puts the entries that are also global variables into `rank_globals.listed`.
        rank_globals.find({key: value for key, value in entries.items() if is_mutable(value)})
        return self.build(0, has_snapshot=False) if rank_globals.listed else self.built[0]

    def build(self, index: int, has_snapshot: bool = True) -> LocalRank:
        """Runs `setup()` for the rank. The result is invalid until `get` restores it."""
        # Release any old copy of this rank, and enough others to stay within the capacity.
        kept = [other for other in self.built if other != index]
        self.keep_only(kept[: self.capacity - 1])
        rank = Rank(index, self.broadcasts, is_trained=True)
        # A Trainer's start hooks must not empty the files that the job has written since.
        has_started = has_snapshot and self.snapshot.private_tensors(index) is not None
        has_started |= kept_metrics.are_saved()
        files = hook_files.keeping_only_new_files() if has_started else contextlib.nullcontext()
        with files, rank.activated():
            root = self.run_setup()
        rank.refuse_missed_broadcasts()
        if not isinstance(root, dict):
            raise ScriptError(
                "setup() must return a dict with its modules, optimizers and other state, not "
                f"{type(root).__name__}"
            )
        # `setup()` may have assigned new objects to the rank's own globals, so read them back.
        rank.globals = Rank.world.globals.after_setup(root)
        shared_ids = global_ids(self.script.modules())
        with rank.activated():
            state = RankState(root, rank, shared_ids)
        for prefix, module in state.modules.items():
            if module in self.earlier_modules:
                name = prefix.removesuffix(".") or "module"
                raise ScriptError(
                    f"`{name}` is the same object for two ranks, but each rank needs its own copy",
                    hint="build a new one in each call of setup() or model()",
                )
        self.earlier_modules.update(state.modules.values())
        seeder = Seeder(self.job_seed)
        seeder.find_generators(Attributes({"state": state.root}, self.script.modules()))
        if state.tracker:
            seeder.found |= state.tracker.baseline.generators
        unsaved = UnsavedEntries(state, seeder.found)
        self.built[index] = LocalRank(rank, state, seeder, unsaved)
        return self.built[index]

    def run_setup(self) -> Any:
        self.setup_seeder.seed("model")
        self.setup_calls += 1
        with ZeroedMemory(), noting(REPEATED_SETUP_NOTE if self.setup_calls > 1 else None):
            return self.setup()

    def keep_only(self, indexes: Collection[int]) -> None:
        """Releases every built rank that is not in `indexes`."""
        released = [index for index in self.built if index not in indexes]
        for index in released:
            # Each DDP module has a `GradientAverage`, with hooks on the module's parameters.
            for average in self.built.pop(index).rank.averages:
                average.remove_hooks()
        if released:
            # Modules, optimizers and schedulers form reference cycles, so collect them to free
            # their memory.
            gc.collect()

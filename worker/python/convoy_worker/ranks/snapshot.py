"""The *snapshot* of a script with `python.ranks`: every worker's copy of the state of all ranks
after the last complete step. It holds one copy of the weights and the *shared* part (optimizers and
schedulers), which are equal on all ranks, and each rank's *private* part (everything else).

A step may change the ranks' own models in any way. If it fails, they are restored from the
snapshot. A worker that takes over another worker's rank also loads it from here. Large weights that
no step changes are kept in host memory; see `frozen`.

**Invariant:** the snapshot changes only after all reductions of a step are complete.
"""

from collections.abc import Collection
from typing import Any, NamedTuple

import torch

from convoy_worker.distributed.peers import Peers
from convoy_worker.process.errors import StateMismatch
from convoy_worker.ranks.frozen import FrozenCopies
from convoy_worker.ranks.private_parts import PrivatePart, Splitter, collect_large, gather
from convoy_worker.ranks.state import Captured
from convoy_worker.state.encoding import JSON_NAME, Decoder, Encoder
from convoy_worker.state.format import (
    MODEL_PREFIX,
    RANKS_VERSION,
    check_order,
    check_shapes,
    check_version,
)
from convoy_worker.tensors.copying import Copies, without
from convoy_worker.tensors.gpu import Downloads
from convoy_worker.tensors.packing import DTYPES, Tensors, unpack

SHARED_PREFIX = "state.shared."
RANK_PREFIX = "state.rank."
LARGE_PREFIX = "state.large."


class Recipe(NamedTuple):
    """Digests that show which settings a fork (a job started from a checkpoint) has changed."""

    # The digest of the optimizers and schedulers as `setup()` leaves them.
    optimizers: str
    # The digest of everything else that a scheduler may depend on.
    settings: str


class Update(NamedTuple):
    """A pending change to the snapshot. After a step, `weights` and `shared` are still a rank's
    live tensors, so that rank must not change until `Snapshot.commit` has copied them.
    """

    weights: Tensors
    shared: Tensors
    private: dict[int, PrivatePart]
    # The bytes of the large tensors that the snapshot lacks, by key.
    large: Tensors
    # The frozen weights that a step has left unchanged, and that `commit` therefore doesn't copy.
    unchanged: Collection[str] = ()


class Snapshot:
    def __init__(
        self,
        ranks: int,
        device: torch.device,
        order: list[str],
        recipe: Recipe,
        frozen: Tensors,
        has_fixed_names: bool = True,
    ) -> None:
        """`frozen` are the weights that steps are not expected to change. Call `replace` next."""
        self.device = device
        # False if steps may add, rename or remove the model's tensors, as pruning does.
        self.has_fixed_names = has_fixed_names
        # The order of the optimizers' parameters, which a loaded state must match.
        self.order = order
        self.recipe = recipe
        self.weights: Tensors = {}
        self.shared: Tensors = {}
        # These hold the memory of `weights` and `shared`.
        self.frozen = FrozenCopies(frozen, device)
        self.weight_copies = Copies()
        self.shared_copies = Copies()
        self.splitter = Splitter(device)
        # Each rank's private part; None for a rank whose state is still as `setup()` leaves it.
        self.private: list[PrivatePart | None] = [None] * ranks
        # The bytes of the large private tensors, by key; see `private_parts`.
        self.large: Tensors = {}
        # The metrics of the latest evaluation.
        self.metrics: dict[str, float] = {}
        # The private parts include gradients that were accumulated but not yet applied. While this
        # is False, they are still stored, but a restore discards them.
        self.keeps_gradients = True
        # Incremented whenever the ranks' state changes here. A `LocalRank` with another version is
        # out of date. The number is local to this process, and is not saved.
        self.version = 0

    def prepare(
        self, captured: dict[int, Captured], is_shadow: bool, peers: Peers, downloads: Downloads
    ) -> Update:
        """Exchanges the private parts of all ranks with the other workers, without changing the
        snapshot. `captured` holds this worker's ranks by index; its first entry supplies the
        weights and the shared part. A *shadow*, the copy of rank 0 that a spare worker runs, only
        receives. This also waits for `downloads`.
        """
        own = {
            rank: self.splitter.split(state.private, downloads) for rank, state in captured.items()
        }
        private = gather({} if is_shadow else own, self.private, peers, downloads)
        large = collect_large(own, private, self.large, is_shadow, peers)
        first = next(iter(captured.values()))
        return Update(first.weights, first.shared, private, large)

    def commit(self, update: Update) -> None:
        self.frozen.keep_only(update.unchanged)
        frozen = self.frozen.tensors
        self.weight_copies.update(without(update.weights, frozen))
        self.weights = self.weight_copies.tensors | frozen
        # The JSON's length often changes, which would change the layout of the copies.
        self.shared_copies.update(without(update.shared, [JSON_NAME]))
        self.shared = self.shared_copies.tensors | {JSON_NAME: update.shared[JSON_NAME].clone()}
        for rank, part in update.private.items():
            self.private[rank] = part
        known = self.large | update.large
        # Keep only the large tensors that some rank still refers to.
        referenced: Tensors = {}
        for private in self.private:
            if private:
                for key, _, _ in private.large.values():
                    referenced[key] = known[key]
        self.large = referenced
        self.keeps_gradients = True
        self.version += 1

    def drop_gradients(self) -> None:
        """Discards accumulated gradients, since a non-finite one would spoil every later update."""
        self.keeps_gradients = False
        self.version += 1

    def private_tensors(self, rank: int) -> Tensors | None:
        part = self.private[rank]
        return None if part is None else unpack_private(part, self.large)

    def model_tensors(self) -> Tensors:
        """The weights, with the buffers of rank 0."""
        private = self.private_tensors(0) or {}
        buffers = {name: value for name, value in private.items() if name.startswith(MODEL_PREFIX)}
        return self.weights | buffers

    def tensors(self, engine: str) -> Tensors:
        """The snapshot as named tensors, for a checkpoint or for sending to another worker.
        `engine` is the part of the state that Rust holds.
        """
        description = {
            "version": RANKS_VERSION,
            "engine": engine,
            "metrics": self.metrics,
            "keeps_gradients": self.keeps_gradients,
            "recipe": list(self.recipe),
            "order": self.order,
            "large": [part.large if part else None for part in self.private],
        }
        if not self.has_fixed_names:
            description["weights"] = sorted(self.weights)
        tensors = self.model_tensors() | Encoder(description).tensors
        tensors.update((SHARED_PREFIX + name, tensor) for name, tensor in self.shared.items())
        tensors.update(
            (f"{RANK_PREFIX}{rank}", part.packed) for rank, part in enumerate(self.private) if part
        )
        tensors.update((LARGE_PREFIX + key, tensor) for key, tensor in self.large.items())
        return dict(sorted(tensors.items()))

    def read(self, tensors: Tensors, is_fork: bool = False) -> tuple[Update, dict[str, Any]]:
        """The inverse of `tensors`. Raises `StateMismatch` if they don't fit this job. A fork may
        have another number of ranks.
        """
        check_version(tensors, RANKS_VERSION)
        description = Decoder(tensors, self.device, {}).value
        if len(description["large"]) != len(self.private) and not is_fork:
            raise StateMismatch(
                "the checkpoint was saved with a different number of ranks",
                hint=f"set training.data_shards = {len(description['large'])}",
            )
        if self.has_fixed_names == ("weights" in description):
            raise StateMismatch(
                "the checkpoint and this job differ in whether the Trainer's own loop runs",
                hint=[
                    "keep python.main as it was",
                    "or get the weights with `convoy fetch`, and load them in a new job",
                ],
            )
        weight_names = description.get("weights", self.weights)
        own = self.model_tensors()
        stored = {name: tensor for name, tensor in tensors.items() if name.startswith(MODEL_PREFIX)}
        if not self.has_fixed_names:
            # A rank checks the others once it has restored the model's structure.
            own = {name: own[name] for name in self.weights if name in stored}
            stored = {name: stored[name] for name in own}
        check_shapes(own, stored, "setup()")
        check_order(self.order, description["order"])
        # Copy the tensors, so that the buffer in which they were received can be freed.
        parts = {}
        for rank in range(len(self.private)):
            # A fork's new ranks copy the last one, since some state may exist only on rank 0.
            source = min(rank, len(description["large"]) - 1)
            if (keys := description["large"][source]) is not None:
                parts[rank] = PrivatePart(tensors[f"{RANK_PREFIX}{source}"].clone(), keys)
        large = {key: tensor.clone() for key, tensor in with_prefix(tensors, LARGE_PREFIX).items()}
        weights = {name: tensors[name] for name in weight_names}
        shared = with_prefix(tensors, SHARED_PREFIX)
        return Update(weights, shared, parts, large), description

    def replace(self, update: Update, metrics: dict[str, float]) -> None:
        """Like `commit`, but keeps nothing of the ranks that `update` lacks."""
        self.private = [None] * len(self.private)
        self.metrics = metrics
        self.frozen.keep_only(self.frozen.tensors.keys() & update.weights.keys())
        self.frozen.load(update.weights)
        self.commit(update._replace(unchanged=self.frozen.tensors))


def unpack_private(part: PrivatePart, large_bytes: Tensors) -> Tensors:
    large = {
        name: large_bytes[key].view(DTYPES[dtype]).view(shape)
        for name, (key, dtype, shape) in part.large.items()
    }
    return unpack(part.packed) | large


def read_rank_zero(tensors: Tensors) -> Captured:
    """The state of rank 0 in the result of `Snapshot.tensors`. Its weights include the buffers."""
    check_version(tensors, RANKS_VERSION)
    description = Decoder(tensors, torch.device("cpu"), {}).value
    part = PrivatePart(tensors[f"{RANK_PREFIX}0"], description["large"][0])
    private = unpack_private(part, with_prefix(tensors, LARGE_PREFIX))
    weights = {name: tensor for name, tensor in tensors.items() if name.startswith(MODEL_PREFIX)}
    return Captured(weights, with_prefix(tensors, SHARED_PREFIX), private)


def with_prefix(tensors: Tensors, prefix: str) -> Tensors:
    return {
        name.removeprefix(prefix): tensor
        for name, tensor in tensors.items()
        if name.startswith(prefix)
    }

"""The *snapshot* of a script with `python.ranks`: every worker's copy of the state of all ranks
after the last complete step. It holds one copy of the weights and the *shared* part (optimizers and
schedulers), which are equal on all ranks, and each rank's *private* part (everything else).

A step may change the ranks' own models in any way. If it fails, they are restored from the
snapshot. A worker that takes over another worker's rank also loads it from here.

**Invariant:** the snapshot changes only after all reductions of a step are complete.
"""

import json
from typing import Any, NamedTuple

import torch
from torch import Tensor

from convoy_worker.distributed.peers import Peers
from convoy_worker.process.errors import StateMismatch
from convoy_worker.ranks.state import Captured
from convoy_worker.state.encoding import Decoder, Encoder
from convoy_worker.state.format import (
    MODEL_PREFIX,
    RANKS_VERSION,
    check_order,
    check_shapes,
    check_version,
)
from convoy_worker.state.handover import Handover
from convoy_worker.tensors.gpu import digest_on
from convoy_worker.tensors.packing import (
    DTYPE_NAMES,
    DTYPES,
    Tensors,
    flat_bytes,
    pack_text,
    unpack,
    unpack_text,
    words_for,
)

# A private tensor of at least this size is keyed by its digest, and sent only to workers that lack
# that content. A queue or an image pool often stays unchanged or is equal on all ranks. Smaller
# tensors are sent in every step.
LARGE_BYTES = 1 << 16

SHARED_PREFIX = "state.shared."
RANK_PREFIX = "state.rank."
LARGE_PREFIX = "state.large."


class PrivatePart(NamedTuple):
    """One rank's private part. The bytes of its large tensors are in `Snapshot.large`."""

    # The small tensors; see `packing.pack`.
    packed: Tensor
    # The [key, dtype, shape] of each large tensor, by name.
    large: dict[str, list[Any]]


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


class Snapshot:
    def __init__(self, ranks: int, device: torch.device, order: list[str], recipe: Recipe) -> None:
        self.device = device
        # The order of the optimizers' parameters, which a loaded state must match.
        self.order = order
        self.recipe = recipe
        self.weights: Tensors = {}
        self.shared: Tensors = {}
        # Each rank's private part; None for a rank whose state is still as `setup()` leaves it.
        self.private: list[PrivatePart | None] = [None] * ranks
        # The bytes of the large private tensors, by key; see `LARGE_BYTES`.
        self.large: Tensors = {}
        # The metrics of the latest evaluation.
        self.metrics: dict[str, float] = {}
        # The private parts include gradients that were accumulated but not yet applied. While this
        # is False, they are still stored, but a restore discards them.
        self.keeps_gradients = True
        # Incremented whenever the ranks' state changes here. A `LocalRank` with another version is
        # out of date. The number is local to this process, and is not saved.
        self.version = 0

    def prepare(self, captured: dict[int, Captured], is_shadow: bool, peers: Peers) -> Update:
        """Exchanges the private parts of all ranks with the other workers, without changing the
        snapshot. `captured` holds this worker's ranks by index; its first entry supplies the
        weights and the shared part. A *shadow*, the copy of rank 0 that a spare worker runs, only
        receives.
        """
        own_large: Tensors = {}
        own = {rank: self.split(state.private, own_large) for rank, state in captured.items()}
        # Each rank sends two vectors: its small tensors, and the descriptions of its large ones.
        vectors = {
            rank: [part.packed, pack_text(json.dumps(part.large) if part.large else "")]
            for rank, part in own.items()
        }
        gathered = peers.gather_words({} if is_shadow else vectors, 2)
        private = {
            rank: PrivatePart(packed, json.loads(unpack_text(large) or "{}"))
            for rank, (packed, large) in gathered.items()
        }
        # The lowest rank that has a new tensor provides it.
        providers: dict[str, int] = {}
        for rank, part in private.items():
            for key, _, _ in part.large.values():
                if key not in self.large:
                    providers.setdefault(key, rank)
        provided = {key for key, rank in providers.items() if rank in own and not is_shadow}
        # The new tensors that this worker has itself. It receives the others below.
        large = {key: flat_bytes(own_large[key]).clone() for key in providers if key in own_large}
        first = next(iter(captured.values()))
        received = exchange_missing(list(providers), large, provided, peers)
        return Update(first.weights, first.shared, private, large | received)

    def split(self, tensors: Tensors, large: Tensors) -> PrivatePart:
        """Packs the small tensors, and adds the large ones to `large` under their keys."""
        small = {}
        descriptions = {}
        for name, tensor in tensors.items():
            if tensor.nbytes < LARGE_BYTES:
                small[name] = tensor
                continue
            key = f"{digest_on(tensor.device, [tensor])}-{tensor.nbytes}"
            large[key] = tensor
            descriptions[name] = [key, DTYPE_NAMES[tensor.dtype], list(tensor.shape)]
        packed = torch.cat(list(Handover(self.device).outgoing(small)))
        return PrivatePart(packed, descriptions)

    def commit(self, update: Update) -> None:
        self.weights = copy_into(self.weights, update.weights)
        self.shared = copy_into(self.shared, update.shared)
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
        if part is None:
            return None
        small = unpack(part.packed)
        large = {
            name: self.large[key].view(DTYPES[dtype]).view(shape)
            for name, (key, dtype, shape) in part.large.items()
        }
        return small | large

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
        tensors = self.model_tensors() | Encoder(description).tensors
        tensors.update((SHARED_PREFIX + name, tensor) for name, tensor in self.shared.items())
        tensors.update(
            (f"{RANK_PREFIX}{rank}", part.packed) for rank, part in enumerate(self.private) if part
        )
        tensors.update((LARGE_PREFIX + key, tensor) for key, tensor in self.large.items())
        return dict(sorted(tensors.items()))

    def read(self, tensors: Tensors) -> tuple[Update, dict[str, Any]]:
        """The inverse of `tensors`. Raises `StateMismatch` if they don't fit this job."""
        check_version(tensors, RANKS_VERSION)
        description = Decoder(tensors, self.device, {}).value
        if len(description["large"]) != len(self.private):
            raise StateMismatch(
                "the checkpoint was saved with a different number of ranks",
                hint=f"set training.data_shards = {len(description['large'])}",
            )
        check_shapes(
            self.model_tensors(),
            {name: tensor for name, tensor in tensors.items() if name.startswith(MODEL_PREFIX)},
            "setup()",
        )
        check_order(self.order, description["order"])
        # Copy the tensors, so that the buffer in which they were received can be freed.
        parts = {
            rank: PrivatePart(tensors[f"{RANK_PREFIX}{rank}"].clone(), large)
            for rank, large in enumerate(description["large"])
            if large is not None
        }
        large = {key: tensor.clone() for key, tensor in with_prefix(tensors, LARGE_PREFIX).items()}
        weights = {name: tensors[name] for name in self.weights}
        shared = with_prefix(tensors, SHARED_PREFIX)
        return Update(weights, shared, parts, large), description

    def replace(self, update: Update, metrics: dict[str, float]) -> None:
        """Like `commit`, but keeps nothing of the ranks that `update` lacks."""
        self.private = [None] * len(self.private)
        self.metrics = metrics
        self.commit(update)


def exchange_missing(keys: list[str], own: Tensors, provided: set[str], peers: Peers) -> Tensors:
    """Exchanges the large tensors that any worker lacks, and returns those that this one lacked.
    Each key has exactly one providing worker; this one provides those in `provided`.
    """
    if not keys:
        return {}
    is_lacked = torch.tensor([key not in own for key in keys], dtype=torch.int32, device="cpu")
    peers.reduce(is_lacked, "max")
    # A key ends with the tensor's size in bytes; see `Snapshot.split`.
    sizes = {
        key: int(key.rpartition("-")[2])
        for key, is_lacked_anywhere in zip(keys, is_lacked.tolist(), strict=True)
        if is_lacked_anywhere
    }
    if not sizes:
        return {}
    lengths = [words_for(size) for size in sizes.values()]
    words = torch.zeros(sum(lengths), dtype=torch.int64, device=peers.device)
    parts = {
        key: part.view(torch.uint8)[: sizes[key]]
        for key, part in zip(sizes, words.split(lengths), strict=True)
    }
    for key in provided.intersection(parts):
        parts[key].copy_(own[key])
    # Only the provider fills a part and the others leave zeros, so the sum is the provider's bytes.
    peers.reduce(words)
    # Copy each part, because a view would keep the whole buffer alive.
    return {key: part.clone() for key, part in parts.items() if key not in own}


def with_prefix(tensors: Tensors, prefix: str) -> Tensors:
    return {
        name.removeprefix(prefix): tensor
        for name, tensor in tensors.items()
        if name.startswith(prefix)
    }


@torch.no_grad()
def copy_into(previous: Tensors, tensors: Tensors) -> Tensors:
    """Copies `tensors`, reusing the memory of `previous`. Tied tensors stay tied."""
    # `copies` maps the id of each source to its copy. `used` holds the ids of those copies, so that
    # no memory of `previous` is given out twice.
    copies: dict[int, Tensor] = {}
    used: set[int] = set()
    sources = []
    for name, tensor in tensors.items():
        if id(tensor) in copies:
            continue
        copy = previous.get(name)
        if copy is None or id(copy) in used or layout_of(copy) != layout_of(tensor):
            copy = torch.empty_like(tensor)
        copies[id(tensor)] = copy
        used.add(id(copy))
        sources.append(tensor)
    # Group the copies by dtype and device, so that each group takes a single GPU kernel.
    pairs: dict[tuple[Any, Any], tuple[list[Tensor], list[Tensor]]] = {}
    for source in sources:
        targets, values = pairs.setdefault((source.dtype, source.device), ([], []))
        targets.append(copies[id(source)])
        values.append(source)
    for targets, values in pairs.values():
        torch._foreach_copy_(targets, values)
    return {name: copies[id(tensor)] for name, tensor in tensors.items()}


def layout_of(tensor: Tensor) -> tuple[Any, ...]:
    return tensor.dtype, tensor.device, tensor.shape, tensor.stride()

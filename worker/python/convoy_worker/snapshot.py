"""The replicated state of a script with ranks: a copy of the weights and the shared part, and the
private part of every rank of the job.

A step changes the ranks' own replicas in any way. They are loaded from here if it fails, and so is
the replica of a rank that a worker takes over.

**Invariant:** the snapshot changes only after all reductions of a step are complete.
"""

import json
from typing import Any, NamedTuple

import torch
from torch import Tensor

from .encoding import Decoder, Encoder
from .errors import StateMismatch
from .gpu_tensors import digest_on
from .handover import Handover
from .peers import Peers
from .rank_state import Captured
from .state import MODEL_PREFIX, RANKS_VERSION, check_order, check_shapes, check_version
from .tensors import DTYPE_NAMES, DTYPES, Tensors, flat_bytes, pack_text, unpack, unpack_text, words_for

# A tensor of this size is sent only to workers that lack its content, as a queue or a pool of
# images changes little or alike on all ranks. Smaller ones are sent in each step.
LARGE_BYTES = 1 << 16

SHARED_PREFIX = "state.shared."
RANK_PREFIX = "state.rank."
LARGE_PREFIX = "state.large."


class PrivatePart(NamedTuple):
    # The small tensors; see `tensors.pack`.
    packed: Tensor
    # The key, type and shape of each large one, by its name.
    large: dict[str, list[Any]]


class Recipe(NamedTuple):
    """Digests that tell what a fork has changed."""

    # Of the optimizers and schedulers as `setup()` leaves them.
    optimizers: str
    # Of all else that a scheduler may depend on.
    settings: str


class Update(NamedTuple):
    """A step's pending change to the snapshot. The weights and the shared part are not copied yet.
    """

    weights: Tensors
    shared: Tensors
    private: dict[int, PrivatePart]
    # The bytes of the large tensors that the snapshot lacks, by key.
    large: Tensors


class Snapshot:
    def __init__(self, ranks: int, device: torch.device, order: list[str], recipe: Recipe) -> None:
        self.device = device
        self.order = order
        self.recipe = recipe
        self.weights: Tensors = {}
        self.shared: Tensors = {}
        # None for a rank that is as `setup()` leaves it.
        self.private: list[PrivatePart | None] = [None] * ranks
        self.large: Tensors = {}
        # Of the latest evaluation.
        self.metrics: dict[str, float] = {}
        # Whether the pending gradients in the private parts still count.
        self.keeps_gradients = True
        # Counts this process's changes, to tell which replicas are out of date.
        self.version = 0

    def prepare(self, captured: dict[int, Captured], is_shadow: bool, peers: Peers) -> Update:
        """Exchanges the private parts of all ranks. The first of `captured` has its shared part."""
        own_large: Tensors = {}
        own = {rank: self.split(state.private, own_large) for rank, state in captured.items()}
        vectors = {rank: [part.packed, pack_text(json.dumps(part.large) if part.large else "")] for rank, part in own.items()}
        gathered = peers.gather_words({} if is_shadow else vectors, 2)
        private = {rank: PrivatePart(packed, json.loads(unpack_text(large) or "{}")) for rank, (packed, large) in gathered.items()}
        # The lowest rank that has a new tensor provides it.
        providers: dict[str, int] = {}
        for rank, part in private.items():
            for key, _, _ in part.large.values():
                if key not in self.large:
                    providers.setdefault(key, rank)
        provided = {key for key, rank in providers.items() if rank in own and not is_shadow}
        large = {key: flat_bytes(own_large[key]).clone() for key in providers if key in own_large}
        first = next(iter(captured.values()))
        return Update(first.weights, first.shared, private, large | exchange_missing(list(providers), large, provided, peers))

    def split(self, tensors: Tensors, large: Tensors) -> PrivatePart:
        """Adds the large tensors to `large`, by their keys."""
        small = {}
        descriptions = {}
        for name, tensor in tensors.items():
            if tensor.nbytes < LARGE_BYTES:
                small[name] = tensor
                continue
            key = f"{digest_on(tensor.device, [tensor])}-{tensor.nbytes}"
            large[key] = tensor
            descriptions[name] = [key, DTYPE_NAMES[tensor.dtype], list(tensor.shape)]
        return PrivatePart(torch.cat(list(Handover(self.device).outgoing(small))), descriptions)

    def commit(self, update: Update) -> None:
        self.weights = copy_into(self.weights, update.weights)
        self.shared = copy_into(self.shared, update.shared)
        for rank, part in update.private.items():
            self.private[rank] = part
        known = self.large | update.large
        self.large = {key: known[key] for part in self.private if part for key, _, _ in part.large.values()}
        self.keeps_gradients = True
        self.version += 1

    def drop_gradients(self) -> None:
        """A pending gradient that is not finite would otherwise spoil every later update."""
        self.keeps_gradients = False
        self.version += 1

    def private_tensors(self, rank: int) -> Tensors | None:
        part = self.private[rank]
        if part is None:
            return None
        return unpack(part.packed) | {name: self.large[key].view(DTYPES[dtype]).view(shape) for name, (key, dtype, shape) in part.large.items()}

    def model_tensors(self) -> Tensors:
        """The weights, with the buffers of rank 0."""
        return self.weights | {name: tensor for name, tensor in (self.private_tensors(0) or {}).items() if name.startswith(MODEL_PREFIX)}

    def tensors(self, engine: str) -> Tensors:
        """What checkpoints and handovers hold. `engine` is the part of the state that Rust holds.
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
        tensors.update((f"{RANK_PREFIX}{rank}", part.packed) for rank, part in enumerate(self.private) if part)
        tensors.update((LARGE_PREFIX + key, tensor) for key, tensor in self.large.items())
        return dict(sorted(tensors.items()))

    def read(self, tensors: Tensors) -> tuple[Update, dict[str, Any]]:
        """The inverse of `tensors`. Raises `StateMismatch` if they don't fit this job."""
        check_version(tensors, RANKS_VERSION)
        description = Decoder(tensors, self.device, {}).value
        if len(description["large"]) != len(self.private):
            raise StateMismatch(f"the checkpoint was saved with a different number of ranks: set training.data_shards = {len(description['large'])}")
        check_shapes(self.model_tensors(), {name: tensor for name, tensor in tensors.items() if name.startswith(MODEL_PREFIX)}, "setup()")
        check_order(self.order, description["order"])
        # The copies let the buffer of a handover be freed.
        parts = {rank: PrivatePart(tensors[f"{RANK_PREFIX}{rank}"].clone(), large) for rank, large in enumerate(description["large"]) if large is not None}
        large = {key: tensor.clone() for key, tensor in with_prefix(tensors, LARGE_PREFIX).items()}
        return Update({name: tensors[name] for name in self.weights}, with_prefix(tensors, SHARED_PREFIX), parts, large), description

    def replace(self, update: Update, metrics: dict[str, float]) -> None:
        """Like `commit`, but keeps nothing of the ranks that `update` lacks."""
        self.private = [None] * len(self.private)
        self.metrics = metrics
        self.commit(update)


def exchange_missing(keys: list[str], own: Tensors, provided: set[str], peers: Peers) -> Tensors:
    """Returns those of `keys` that any worker lacks. Each has one provider."""
    if not keys:
        return {}
    is_lacked = torch.tensor([key not in own for key in keys], dtype=torch.int32, device="cpu")
    peers.reduce(is_lacked, "max")
    sizes = {key: int(key.rpartition("-")[2]) for key, flag in zip(keys, is_lacked.tolist(), strict=True) if flag}
    if not sizes:
        return {}
    lengths = [words_for(size) for size in sizes.values()]
    words = torch.zeros(sum(lengths), dtype=torch.int64, device=peers.device)
    parts = {key: part.view(torch.uint8)[: sizes[key]] for key, part in zip(sizes, words.split(lengths), strict=True)}
    for key in provided.intersection(parts):
        parts[key].copy_(own[key])
    peers.reduce(words)
    # A view would keep the whole buffer for as long as one of its tensors lasts.
    return {key: part.clone() for key, part in parts.items() if key not in own}


def with_prefix(tensors: Tensors, prefix: str) -> Tensors:
    return {name.removeprefix(prefix): tensor for name, tensor in tensors.items() if name.startswith(prefix)}


@torch.no_grad()
def copy_into(previous: Tensors, tensors: Tensors) -> Tensors:
    """Copies `tensors`, reusing the memory of `previous`. Tied ones stay tied."""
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
    # Lists of one type and device take one kernel on a GPU.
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

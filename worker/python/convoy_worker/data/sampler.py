"""Lets the script's `sampler()` choose the samples of each *pass* over the data (usually an epoch).

Every worker lists the whole pass, using a new sampler and that pass's seed, and cuts it into *data
shards*, the micro-batches of a step. Any worker can therefore load any shard, and passes can be
listed in any order. A *draw* is one item that the sampler yields.

In this file, a *batch* is one data shard, and to *list* a pass is to compute all its batches. In a
script with ranks, data shard `i` of each step belongs to `torch.distributed` rank `i`. A worker
runs `sampler()` as any rank by activating a temporary `Rank`, whose index `get_rank()` returns.
`need` records a value that `convoy new` writes into the job spec.
"""

import array
import contextlib
import functools
import hashlib
import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from convoy_worker.data.draws import (
    Keys,
    assumed_batch_size,
    compact,
    have_same_samples,
    index_of,
    is_batch,
    length_of,
    set_epoch,
)
from convoy_worker.data.loading import Request
from convoy_worker.distributed.rank import Rank
from convoy_worker.objects.attributes import Attributes, Snapshot, differences
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.needed_keys import need
from convoy_worker.script.script import Script
from convoy_worker.script.seeding import Seeder
from convoy_worker.script.stated_batch import stated_loader_batch

# Cache the current pass and the next one, whose first batches are prefetched.
CACHED_PASSES = 2
# Comparing seeds is retried, because a seed taken from the clock may change during one comparison,
# but is unlikely to during all.
MAX_SEED_COMPARISONS = 3


class Sampler:
    """**Invariant:** every pass has `batch_count` batches, which make whole steps. They depend only
    on the job's seed and the epoch. The constructor lists two passes to check the sampler.

    The loop of a Trainer keeps a short last step. Its pass is then *flat*: a single batch of
    `draws` keys, from which each request takes its part.
    """

    def __init__(
        self, script: Script, dataset: Any, training: dict[str, Any], data_shards: int
    ) -> None:
        """`training` is the job spec's [training] table."""
        self.script = script
        self.dataset = dataset
        self.seed: int = training["seed"]
        self.data_shards = data_shards
        self.shard_size: int = training["global_batch"] // data_shards
        self.keeps_short_batch: bool = training["plans_all_draws"]
        # Whether the sampler has no length and still had draws left at the end of a pass.
        # `list_batches` sets this each time that it runs.
        self.is_cut_off = False
        # The ranks that are compared with rank 0 to see whether the sampler depends on the rank.
        # The last rank also reveals a dependence such as `rank // 2`.
        self.compared_ranks: list[int] = []
        if script.has_ranks and data_shards > 1:
            self.compared_ranks = sorted({1, data_shards - 1})
        self.seed_ranks = self.find_seed_ranks() if self.compared_ranks else {}
        first_pass = self.list_pass(0)
        drawn = sum(map(len, first_pass))
        has_full_shards = all(len(keys) == self.shard_size for keys in first_pass[:-data_shards])
        self.is_flat = self.keeps_short_batch and has_full_shards and drawn > 0
        if len(first_pass) < data_shards and not self.is_flat:
            raise ScriptError(
                f"the sampler draws {drawn} samples in full batches, too few for a step of "
                f"{self.shard_size * data_shards}",
                hint="lower training.global_batch or training.data_shards",
                code=Code.BATCH_SIZE,
            )
        # The data shards in each pass, rounded down to whole steps.
        self.batch_count = len(first_pass) - len(first_pass) % data_shards
        # The samples in each pass, counting `shard_size` for every batch. Despite the name, this
        # counts samples even if the sampler yields whole batches.
        self.draws = drawn if self.is_flat else self.batch_count * self.shard_size
        # `self.batches(epoch)` gives the keys of each data shard in that pass.
        self.batches = functools.lru_cache(CACHED_PASSES)(self.list_planned_batches)
        self.check_epoch_order(first_pass)

    def check_epoch_order(self, first_pass: list[Keys]) -> None:
        """Checks that the order differs between epochs, but is repeatable for the same epoch."""
        planned = self.fit_to_plan(first_pass)
        if self.batches(1) == planned:
            self.report_repeated_order(first_pass)
        # `first_pass` was not cached, so this lists pass 0 a second time.
        if self.batches(0) != planned:
            raise ScriptError(
                "the sampler draws different samples when it is asked for the same epoch again",
                hint="its order must depend only on set_epoch() and on random numbers from torch, "
                "random, np.random or its own generator",
                code=Code.NONDETERMINISTIC,
            )

    def find_seed_ranks(self) -> dict[str, list[int]]:
        """Finds the generators that `sampler()` seeds from its rank, and which ranks share a seed.

        For each such generator, the result has a list that gives, for each rank, the first rank
        with the same seed. With four ranks, `torch.manual_seed(rank // 2)` gives "torch" the list
        [0, 0, 2, 2].

        This is needed because `list_batches` reseeds all generators after `sampler()` returns,
        which would erase the differences between ranks. It mixes these numbers into the new seeds.
        Other generators get one seed on all ranks, since the ranks may each take their part of a
        common permutation.
        """
        # The temporary ranks share this list. Rank 0 records in it what `sampler()` broadcasts, and
        # the other ranks receive those values from it.
        broadcasts: list[Any] = []

        def states_of_rank(index: int) -> Snapshot:
            seeder = Seeder(self.seed)
            with Rank(index, broadcasts).activated():
                self.create(seeder, 0)
            return seeder.states()

        names = self.find_rank_generators(states_of_rank)
        if not names:
            return {}
        # Collect the states of all ranks, then rank 0's once more. If its states have changed, a
        # seed came from a clock that advanced in between, so try again.
        for _ in range(MAX_SEED_COMPARISONS):
            states_by_rank = [states_of_rank(index) for index in range(self.data_shards)]
            if names.isdisjoint(differences(states_by_rank[0], states_of_rank(0))):
                break
        seed_ranks = {}
        for name in names:
            states = [rank_states.get(name) for rank_states in states_by_rank]
            seed_ranks[name] = [states.index(state) for state in states]
        if "torch" in seed_ranks:
            # `torch.manual_seed` also seeds the GPU.
            seed_ranks["cuda"] = seed_ranks["torch"]
        return seed_ranks

    def find_rank_generators(self, states_of_rank: Callable[[int], Snapshot]) -> set[str]:
        """The generators whose state after `sampler()` depends on the rank."""
        rank_dependent: set[str] = set()
        before = states_of_rank(0)
        for _ in range(MAX_SEED_COMPARISONS):
            differing = {
                name
                for index in self.compared_ranks
                for name in differences(before, states_of_rank(index))
            }
            if not differing:
                break
            after = states_of_rank(0)
            # Generators that differ even for the same rank have no seed, or one from a clock that
            # has just advanced.
            unstable = set(differences(before, after))
            rank_dependent |= differing - unstable
            if not unstable:
                break
            before = after
        return rank_dependent

    def report_repeated_order(self, batches: list[Keys]) -> None:
        """Refuses equal epochs. That can't be accepted if they and the cut-off omit samples."""
        problem = (
            f"the sampler repeats the same {self.draws:,} draws in every epoch, because Convoy "
            "recreates it each time"
        )
        cure = (
            "add a set_epoch() method to the sampler, or replace its fixed seed with "
            "random.getrandbits(31)"
        )
        if not self.is_cut_off and self.repeats_by_itself():
            return
        if self.is_cut_off and not self.covers_dataset(batches):
            raise ScriptError(
                f"{problem}, so the job would never reach the remaining samples", hint=cure
            )
        self.script.refuse_unless_accepted(
            "sampler_order", problem, f"if that is not intended, {cure}"
        )

    def repeats_by_itself(self) -> bool:
        """Whether one sampler has the same order twice, as it then has without Convoy."""
        with Rank(0, []).activated() if self.script.has_ranks else contextlib.nullcontext():
            sampler = self.create(Seeder(self.seed), 0)
            orders = []
            for epoch in range(2):
                set_epoch(sampler, epoch)
                orders.append(list(map(repr, itertools.islice(sampler, self.draws))))
        return orders[0] == orders[1]

    def covers_dataset(self, batches: list[Keys]) -> bool:
        """Whether the batches cover the dataset, apart from a remainder too small for a step."""
        indexes = {index for keys in batches if isinstance(keys, array.array) for index in keys}
        return len(indexes) > max(len(self.dataset) - self.shard_size * self.data_shards, 0)

    def request(self, epoch: int, position: int, samples: int = 0) -> Request:
        """The request for the data shard at `position`, which counts samples within the pass.
        `samples` is its planned size, if that may be less than `shard_size`.
        """
        if self.is_flat:
            keys = self.batches(epoch)[0][position : position + (samples or self.shard_size)]
        else:
            keys = self.batches(epoch)[position // self.shard_size]
        if isinstance(keys, array.array):
            return Request(is_training=True, epoch=epoch, indexes=keys.tolist(), position=position)
        # These keys are not plain indexes. The dataset gets the keys, and reports show `indexes`.
        indexes = [index_of(key) for key in keys]
        return Request(
            is_training=True, epoch=epoch, indexes=indexes, position=position, keys=list(keys)
        )

    def digest(self, epoch: int) -> str:
        """A hash of the pass's order, for the checks of reproducibility."""
        hasher = hashlib.blake2b(digest_size=16)
        for keys in self.batches(epoch):
            hasher.update(keys if isinstance(keys, array.array) else repr(keys).encode())
        return hasher.hexdigest()

    def list_planned_batches(self, epoch: int) -> list[Keys]:
        """Lists as many batches as the first pass had, since all passes must be equally long."""
        batches = self.list_pass(epoch)
        if not batches:
            raise ScriptError(
                f"the sampler draws too few samples for a step in epoch {epoch}: fewer than "
                f"{self.shard_size}, but a step needs {self.shard_size * self.data_shards}",
                hint="draw more, or lower training.global_batch",
                code=Code.BATCH_SIZE,
            )
        if self.is_flat:
            has_same_length = sum(map(len, batches)) == self.draws
        else:
            has_same_length = (
                len(batches) // self.data_shards == self.batch_count // self.data_shards
            )
        if not has_same_length:
            self.script.refuse_unless_accepted(
                "sampler_length",
                "the length of the sampler varies: each epoch is truncated or padded with repeats "
                "to match the first",
            )
        return self.fit_to_plan(batches)

    def fit_to_plan(self, batches: list[Keys]) -> list[Keys]:
        """Truncates a pass, or pads it with repeats."""
        if self.is_flat:
            keys = itertools.chain.from_iterable(itertools.cycle(batches))
            return [compact(itertools.islice(keys, self.draws))]
        return list(itertools.islice(itertools.cycle(batches), self.batch_count))

    def list_pass(self, epoch: int) -> list[Keys]:
        """Lists the data shards of all steps of a pass. A sampler that depends on its rank is run
        once per rank.
        """
        if not self.script.has_ranks:
            return self.list_batches(epoch, 1)
        # Shared by the ranks, so that the others receive what rank 0 broadcasts in `sampler()`.
        broadcasts: list[Any] = []

        def list_as_rank(index: int, parts: int) -> list[Keys]:
            with Rank(index, broadcasts).activated():
                return self.list_batches(epoch, parts)

        # If the compared ranks list the same as rank 0, the sampler ignores the rank, and its one
        # list is the whole pass.
        whole = list_as_rank(0, 1)
        if all(list_as_rank(index, 1) == whole for index in self.compared_ranks):
            return whole
        by_rank = [list_as_rank(index, self.data_shards) for index in range(self.data_shards)]
        if all(have_same_samples(by_rank[0], by_rank[index]) for index in self.compared_ranks):
            self.script.refuse_unless_accepted(
                "sampler_seed",
                "the sampler gives ranks 0 and 1 the same samples, since it has the same seed on "
                "all ranks",
                "to draw independently, seed its generator with random.getrandbits(31) + "
                "get_rank()",
            )
        # Interleave the ranks' lists, so that each step has one batch of each rank.
        return list(itertools.chain.from_iterable(zip(*by_rank, strict=False)))

    def create(self, seeder: Seeder, epoch: int) -> Iterable[Any]:
        """Calls `sampler()`, and registers its random generators with `seeder`."""
        seeder.seed("sampler", epoch)
        sampler = self.script.call("sampler", self.dataset)
        if not isinstance(sampler, Iterable):
            raise ScriptError(
                "sampler() must return a Sampler, a BatchSampler or a list of indexes, not "
                f"{type(sampler).__name__}"
            )
        # Don't search a list, which has no generator and may be long.
        roots = {} if isinstance(sampler, Sequence) else {"sampler": sampler}
        seeder.find_generators(Attributes(roots))
        return sampler

    def list_batches(self, epoch: int, parts: int) -> list[Keys]:
        """Runs the sampler once, as the current rank. `parts` is the number of such runs that make
        up the pass. If the sampler has no length, takes `len(dataset) / parts` samples.
        """
        seeder = Seeder(self.seed)
        sampler = self.create(seeder, epoch)
        seeder.rank_by_generator = {
            name: ranks[Rank.current.index] for name, ranks in self.seed_ranks.items()
        }
        seeder.seed("sampler's draws", epoch)
        set_epoch(sampler, epoch)
        # Look at the first draw to see whether it is a batch, and put it back.
        draws = iter(sampler)
        first = list(itertools.islice(draws, 1))
        draws = itertools.chain(first, draws)
        is_batched = bool(first) and is_batch(first[0])
        length = length_of(sampler)
        if length is None:
            self.script.notes.append(
                "the sampler has no length, so each epoch is limited to len(dataset) samples"
            )
            # Empty batches are skipped later, and say nothing about the size of the others.
            samples_per_draw = (len(first[0]) or self.shard_size) if is_batched else 1
            length = len(self.dataset) // parts // samples_per_draw
        if not is_batched:
            self.refuse_split_batches(sampler)
        pass_draws = itertools.islice(draws, length)
        batches = self.take_batches(pass_draws) if is_batched else self.cut_into_batches(pass_draws)
        self.is_cut_off = length_of(sampler) is None and next(draws, None) is not None
        return batches

    def refuse_split_batches(self, sampler: Any) -> None:
        """A sampler of single indexes may order them for a batch size other than a shard's, so that
        its batches are cut apart.
        """
        # A range and torch's own samplers assume no batch size.
        if isinstance(sampler, range) or type(sampler).__module__.startswith("torch."):
            return
        size = assumed_batch_size(sampler)
        if size is None:
            # Assume that the order suits the batch size that the script states elsewhere.
            is_split = stated_loader_batch(self.script) not in (None, self.shard_size)
            # The adapter of a Trainer's loop cuts a shard into the script's own batches again.
            if is_split and not self.script.runs_trainer_loop:
                self.script.refuse_unless_accepted(
                    "sampler_batches",
                    "the sampler yields single indexes, not batches, so Convoy groups them into "
                    "micro-batches itself. This may separate samples that must share a batch, "
                    "such as several images of each class for a triplet loss",
                    "to keep them together, use BatchSampler(sampler, SIZE, drop_last=True)",
                )
            return
        if self.script.runs_trainer_loop and self.shard_size % size == 0:
            return
        need("training.global_batch", size * self.data_shards)
        if size != self.shard_size:
            self.script.refuse_unless_accepted(
                "sampler_batches",
                f"the {type(sampler).__name__} orders its samples for batches of {size}, but a "
                f"data shard has {self.shard_size} samples",
                "if the sampler's batch size is per rank, set training.global_batch = "
                f"{size * self.data_shards}",
            )

    def cut_into_batches(self, draws: Iterator[Any]) -> list[Keys]:
        batches = []
        while keys := compact(itertools.islice(draws, self.shard_size)):
            batches.append(keys)
        return self.without_short_end(batches)

    def without_short_end(self, batches: list[Keys]) -> list[Keys]:
        """Drops an incomplete last batch, unless the job trains on it."""
        if self.keeps_short_batch or not batches or len(batches[-1]) == self.shard_size:
            return batches
        return batches[:-1]

    def take_batches(self, draws: Iterator[Any]) -> list[Keys]:
        """Each batch is one data shard, as under DDP."""
        batches = [compact(keys) for keys in draws if len(keys)]
        # The last batch may be short, so its size counts only if it is the only batch.
        sizes = {len(keys) for keys in batches[:-1] or batches}
        if len(sizes) != 1:
            self.script.notes.append(
                "the batches of the sampler differ in size, but the loss, `convoy audit` and "
                "throughput figures treat them as the same size"
            )
            return batches
        (size,) = sizes
        need("training.global_batch", size * self.data_shards)
        if size != self.shard_size:
            raise ScriptError(
                f"each batch of the sampler has {size} samples, but must match the data shard "
                f"size of {self.shard_size}",
                hint=f"set training.global_batch = {size * self.data_shards}",
                code=Code.BATCH_SIZE,
            )
        return self.without_short_end(batches)

"""Lists the passes of samplers that take a seed from the clock. The clock is a fake one, so that it
can advance between any two calls of `sampler()`.
"""

import types
from pathlib import Path

import torch
from convoy_worker.data.sampler import Sampler
from convoy_worker.distributed.rank import Rank, World
from convoy_worker.process.warning_log import WarningLog

RANKS = 4
SHARD_SIZE = 2
# What one run of a sampler draws.
DRAWS = RANKS * SHARD_SIZE
DATASET = range(1000)


class Clock:
    """Advances by a second before each of the reads in `ticks`, which count from 0."""

    def __init__(self, ticks=(), start=1_700_000_000):
        self.ticks = ticks
        self.now = start
        self.reads = 0

    def read(self):
        self.now += self.reads in self.ticks
        self.reads += 1
        return self.now


def with_global_generator(seed):
    torch.manual_seed(seed)
    return torch.utils.data.RandomSampler(DATASET, replacement=True, num_samples=DRAWS)


def with_own_generator(seed):
    return torch.utils.data.RandomSampler(
        DATASET, replacement=True, num_samples=DRAWS, generator=torch.Generator().manual_seed(seed)
    )


def first_pass(create, seed_of_rank, clock):
    def call(_name, _dataset):
        return create(clock.read() + seed_of_rank(Rank.current.index))

    Rank.world = World(RANKS, torch.device("cpu"), True, Path("train.py"), print)
    Rank(0, []).activate()
    log = WarningLog()
    script = types.SimpleNamespace(
        has_ranks=True, runs_trainer_loop=False, call=call, warn=log.warn, notes=[]
    )
    training = {"seed": 7, "global_batch": RANKS * SHARD_SIZE, "plans_all_draws": False}
    sampler = Sampler(script, DATASET, training, RANKS)
    assert not log.warnings, log.warnings
    return [list(keys) for keys in sampler.batches(0)]


def assert_same_pass_whenever_the_clock_advances(create, seed_of_rank):
    """Returns that pass. Workers start at different times, and must all list it."""
    still = Clock()
    expected = first_pass(create, seed_of_rank, still)
    assert first_pass(create, seed_of_rank, Clock(start=1_800_000_000)) == expected
    for tick in range(still.reads):
        assert first_pass(create, seed_of_rank, Clock([tick])) == expected, (
            f"{create.__name__}: the clock advanced before call {tick}"
        )
    return expected


def test_seed_from_the_clock_alone_gives_all_ranks_one_list():
    for create in [with_global_generator, with_own_generator]:
        batches = assert_same_pass_whenever_the_clock_advances(create, lambda rank: 0)
        assert len(batches) == RANKS, batches
        # As `time.time_ns()`, which never gives the same value twice.
        assert first_pass(create, lambda rank: 0, Clock(range(1000))) == batches


def test_long_seed_from_the_clock_and_the_rank_gives_each_rank_its_own_list():
    for create in [with_global_generator, with_own_generator]:
        batches = assert_same_pass_whenever_the_clock_advances(create, lambda rank: rank)
        assert len(set(map(tuple, batches))) == RANKS * RANKS, batches


def test_ranks_that_add_the_same_number_to_the_clock_share_a_list():
    batches = assert_same_pass_whenever_the_clock_advances(
        with_own_generator, lambda rank: rank // 2
    )
    first_step = batches[:RANKS]
    assert len(batches) == RANKS * RANKS and [first_step.index(keys) for keys in first_step] == [
        0,
        0,
        2,
        2,
    ], batches

"""A script's sampler chooses its samples, once for all ranks or once for each."""

import pytest
from support.groups import Group
from support.projects import assert_contains

SEEDED_FROM_THE_RANK = {
    "own generator": """
import random
def sampler(dataset):
    generator = torch.Generator().manual_seed(random.getrandbits(31) + dist.get_rank())
    return torch.utils.data.RandomSampler(dataset, num_samples=16, generator=generator)""",
    "global generator": """
def sampler(dataset):
    torch.manual_seed(dist.get_rank())
    return torch.utils.data.RandomSampler(dataset, num_samples=16)""",
    "beside other generators": """
import numpy, random
draws_by_pass = {}
class Draws(torch.utils.data.Sampler):
    def __init__(self):
        self.own = numpy.random.default_rng(dist.get_rank())
        self.unseeded = [numpy.random.default_rng(), numpy.random.RandomState(), random.Random()]
    def __len__(self):
        return 16
    def __iter__(self):
        # Convoy gives these, and `random` itself, one seed for all ranks.
        draws = [generator.random() for generator in self.unseeded]
        assert draws == draws_by_pass.setdefault(random.random(), draws)
        return iter(self.own.integers(80, size=16).tolist())
def sampler(dataset):
    return Draws()""",
}


def group_with(project, code):
    return Group(project.linear(code).set(python={"sampler": True}))


def test_sampler_that_reads_its_rank_from_the_environment_runs_for_each(project):
    code = """
import os
def sampler(dataset):
    return range(int(os.environ['RANK']), len(dataset), int(os.environ['WORLD_SIZE']))"""
    shards = group_with(project, code).draws()
    assert [{index % 4 for index in shard} for shard in shards] == [{0}, {1}, {2}, {3}] * 5


@pytest.mark.parametrize("case", SEEDED_FROM_THE_RANK)
def test_sampler_that_is_seeded_from_its_rank_draws_for_each(project, case):
    group = group_with(project, SEEDED_FROM_THE_RANK[case])
    assert len({tuple(shard) for shard in group.draws()}) == 16
    assert group.draws(1) != group.draws(0)
    for phrase in ["the same samples", "repeats the same"]:
        assert phrase not in group.findings()


def test_pairs_of_ranks_that_share_a_seed_draw_the_same_samples(project):
    code = SEEDED_FROM_THE_RANK["own generator"].replace("get_rank()", "get_rank() // 2")
    step = group_with(project, code).draws()[:4]
    assert [step.index(shard) for shard in step] == [0, 0, 2, 2]


def test_ranks_that_draw_the_same_samples_are_refused(project):
    code = """
del validation_dataset
dataset = lambda: {(index, rank): (torch.ones(8), 0) for index in range(20) for rank in range(4)}
def sampler(dataset):
    return [(index, dist.get_rank()) for index in torch.randperm(20).tolist()]"""
    refusal = group_with(project, code).train(1).refusal()
    assert_contains(refusal, "gives ranks 0 and 1 the same samples")


def test_endless_sampler_with_a_fixed_seed_is_refused(project):
    code = """
def sampler(dataset):
    generator = random.Random(0)
    while True:
        yield generator.randrange(len(dataset))"""
    project.tiny(code).set(python={"sampler": True})
    assert_contains(project.error(), "never reach the remaining samples")


def test_sampler_without_a_length_may_begin_with_an_empty_batch(project):
    code = """
def sampler(dataset):
    yield []
    yield from torch.randperm(len(dataset)).view(-1, 4).tolist()"""
    assert {len(shard) for shard in group_with(project, code).draws()} == {4}


def test_batches_of_p_classes_by_k_images_stay_whole(project):
    code = """
class Triples:
    p, k = 2, 3
    def __iter__(self):
        return (3 * group + offset for group in torch.randperm(26).tolist() for offset in range(3))
def sampler(dataset):
    return Triples()"""
    chosen = project.tiny(code).choose("python.sampler", "training.global_batch")
    assert chosen == {"python.sampler": True, "training.global_batch": 24}


def test_epoch_without_a_full_batch_is_refused_with_the_numbers_and_a_cure(project):
    code = """
class Shrinking:
    def set_epoch(self, epoch):
        self.draws = range(3 if epoch else 32)
    def __iter__(self):
        return iter(self.draws)
def sampler(dataset):
    return Shrinking()"""
    error = project.tiny(code).set(python={"sampler": True}).error()
    assert_contains(error, "epoch 1: fewer than 4, but a step needs 16", "training.global_batch")

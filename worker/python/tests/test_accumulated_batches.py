"""A data shard is cut into as many batches as the Trainer accumulates."""

from types import SimpleNamespace

import pytest
from convoy_worker.frameworks.batches import collate_in_batches
from convoy_worker.process.errors import ScriptError


def batch_sizes(samples, shard_size, last_shard_sizes, accumulation):
    shards = len(last_shard_sizes)
    training = {"data_shards": shards, "global_batch": shards * shard_size}
    script = SimpleNamespace(training=training, last_shard_sizes=last_shard_sizes)
    return collate_in_batches(script, len, accumulation)([0] * samples)


def test_single_rank_gets_the_short_last_batch_of_its_trainer():
    assert batch_sizes(5, shard_size=12, last_shard_sizes=[5], accumulation=3) == [4, 1]


@pytest.mark.parametrize("last_shard_sizes", [[6], [6, 6]])
def test_full_step_has_all_batches_even_if_they_differ_in_size(last_shard_sizes):
    assert batch_sizes(6, 6, last_shard_sizes, accumulation=4) == [1, 2, 1, 2]


def test_shard_with_fewer_samples_than_batches_is_refused():
    with pytest.raises(ScriptError, match="accumulates 8 batches"):
        batch_sizes(2, shard_size=2, last_shard_sizes=[2, 2], accumulation=8)

//! Property test of sample order, partitioning and hash sums over a whole epoch, for any number of
//! workers.

use std::collections::BTreeMap;

use convoy_common::ids::{EpochIndex, Rank, ShardIndex};
use convoy_common::order::{SampleOrder, dataset_hash_sum, sample_hash};
use convoy_common::partition::{EpochPlan, owned_shards};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

/// The samples that `world_size` workers read together, by (step, shard).
fn assigned_samples(
    plan: &EpochPlan,
    order: &SampleOrder,
    data_shards: u32,
    world_size: u32,
) -> Vec<((u64, ShardIndex), Vec<u64>)> {
    let ranks = (0..world_size).map(Rank);
    let work = ranks.flat_map(|rank| owned_shards(data_shards, world_size, rank));
    let work = work.flat_map(|shard| (0..plan.steps()).map(move |step| (step, shard)));
    let assigned = work.map(|(step, shard)| {
        let samples = plan
            .shard(step, shard)
            .map(|position| order.sample_at(position));
        ((step, shard), samples.collect())
    });
    assigned.collect()
}

/// Generates the same cases in every run. Set `PROPTEST_CASES` for more.
fn fixed_seed_config() -> ProptestConfig {
    ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(fixed_seed_config())]

    #[test]
    fn each_sample_is_read_once_and_shards_do_not_depend_on_the_worker_count(
        (samples, batch, shards) in (2u64..2_000, 1u64..400, 1u32..24),
        seed: u64,
        epoch: u32,
        world_choice: u32,
    ) {
        let Ok(plan) = EpochPlan::new(samples, batch, shards) else { return Ok(()) };
        let order = SampleOrder::new(seed, EpochIndex(epoch), samples);
        let world_size = world_choice % shards + 1;
        let assigned = assigned_samples(&plan, &order, shards, world_size);

        let mut all: Vec<u64> = assigned.iter().flat_map(|(_, samples)| samples.clone()).collect();
        let sum = all.iter().copied().map(sample_hash).fold(0, u64::wrapping_add);
        prop_assert_eq!(sum, dataset_hash_sum(samples));
        all.sort_unstable();
        prop_assert_eq!(all, (0..samples).collect::<Vec<_>>());

        let single_worker = assigned_samples(&plan, &order, shards, 1);
        let entries = assigned.len();
        let assigned: BTreeMap<_, _> = assigned.into_iter().collect();
        prop_assert_eq!(assigned.len(), entries, "no shard of a step is taken twice");
        prop_assert_eq!(assigned, single_worker.into_iter().collect::<BTreeMap<_, _>>());
    }
}

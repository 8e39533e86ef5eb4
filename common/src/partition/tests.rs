//! Tests of splitting epochs into steps and data shards.

use proptest::prelude::*;

use super::*;
use crate::property_tests::reproducible;

/// Generates valid `(samples, global_batch, data_shards)`.
fn plans() -> impl Strategy<Value = (u64, u64, u32)> {
    (2u64..5_000, 1u64..600, 1u32..40).prop_filter("can be cut", |(samples, batch, shards)| {
        *batch >= MIN_SHARD_SAMPLES * u64::from(*shards)
            && EpochPlan::new(*samples, *batch, *shards).is_ok()
    })
}

fn min_and_max(sizes: impl Iterator<Item = u64> + Clone) -> (u64, u64) {
    (sizes.clone().min().unwrap(), sizes.max().unwrap())
}

fn size(range: Range<u64>) -> u64 {
    range.end - range.start
}

proptest! {
    #![proptest_config(reproducible())]

    #[test]
    fn batches_tile_the_epoch_and_shards_tile_the_batch((samples, batch, shards) in plans()) {
        let plan = EpochPlan::new(samples, batch, shards).unwrap();
        let steps = samples.div_ceil(batch);
        let is_enough = samples / steps / u64::from(shards) >= MIN_SHARD_SAMPLES;
        prop_assert_eq!(plan.steps(), steps - u64::from(!is_enough));
        let mut next = 0;
        for step in 0..plan.steps() {
            prop_assert_eq!(plan.batch(step).start, next);
            for shard in 0..shards {
                let positions = plan.shard(step, ShardIndex(shard));
                prop_assert_eq!(positions.start, next);
                next = positions.end;
            }
            prop_assert_eq!(plan.batch(step).end, next);
        }
        prop_assert_eq!(next, samples);
    }

    #[test]
    fn batches_differ_by_one_sample_and_so_do_the_shards_of_a_step((samples, batch, shards) in plans()) {
        let plan = EpochPlan::new(samples, batch, shards).unwrap();
        let (min, max) = min_and_max((0..plan.steps()).map(|step| size(plan.batch(step))));
        prop_assert!(max - min <= 1);
        prop_assert!(max <= batch || plan.steps() < samples.div_ceil(batch));
        for step in 0..plan.steps() {
            let (min, max) = min_and_max((0..shards).map(|shard| size(plan.shard(step, ShardIndex(shard)))));
            prop_assert!(max - min <= 1);
            prop_assert!(min >= MIN_SHARD_SAMPLES);
            prop_assert!(max <= plan.largest_shard());
        }
    }

    #[test]
    fn plan_error_suggests_the_largest_valid_shard_count(samples in 0u64..3_000, batch in 0u64..200, shards in 0u32..40) {
        let retry = |batch, shards| EpochPlan::new(samples, batch, shards);
        match retry(batch, shards) {
            Err(PlanError::NoFullBatch { .. } | PlanError::IdleRank { .. }) => prop_assert!(false, "an error of other plans"),
            Ok(_) => {}
            Err(PlanError::NoBatch { .. }) => prop_assert!(samples < MIN_SHARD_SAMPLES),
            Err(PlanError::TooFewSamples { .. }) => {
                prop_assert!(retry(samples, shards).is_err(), "one step with all samples");
                let max = u32::try_from(samples / MIN_SHARD_SAMPLES).unwrap();
                prop_assert!(retry(samples, max).is_ok());
                prop_assert!(retry(samples, max + 1).is_err());
            }
        }
    }

    #[test]
    fn owned_shards_tile_the_shards_in_the_order_of_ranks(shards in 1u32..300, world in 1u32..300) {
        let owned: Vec<Vec<ShardIndex>> = (0..world).map(|rank| owned_shards(shards, world, Rank(rank))).collect();
        let all: Vec<ShardIndex> = (0..shards).map(ShardIndex).collect();
        prop_assert_eq!(owned.concat(), all);
        let (min, max) = min_and_max(owned.iter().map(|own| own.len() as u64));
        prop_assert!(max - min <= 1);
        prop_assert!(min >= 1 || world > shards);
    }

    #[test]
    fn parts_of_the_largest_numbers_do_not_overflow(parts in 1u64.., index in 0u64..) {
        let index = index % parts;
        let range = part(u64::MAX, parts, index);
        prop_assert!(range.start < range.end);
        prop_assert!(index + 1 < parts || range.end == u64::MAX);
    }
}

#[test]
fn fashion_mnist_splits_into_469_balanced_batches() {
    let plan = EpochPlan::new(60_000, 128, 4).unwrap();
    assert_eq!(
        (plan.steps(), plan.samples(), plan.largest_shard()),
        (469, 60_000, 32)
    );
    assert_eq!(plan.batch(0), 0..127);
    assert_eq!(plan.batch(468), 59_872..60_000);
    assert_eq!(plan.shard(0, ShardIndex(0)), 0..31);
    assert_eq!(plan.shard(0, ShardIndex(3)), 95..127);
}

#[test]
fn epoch_whose_shards_would_be_too_small_has_one_step_fewer() {
    let plan = EpochPlan::new(244, 16, 8).unwrap();
    assert_eq!((plan.steps(), plan.largest_shard()), (15, 3));
}

#[test]
fn plan_errors_include_the_numbers_and_a_hint() {
    let message = |samples, batch, shards| {
        EpochPlan::new(samples, batch, shards)
            .unwrap_err()
            .to_string()
    };
    assert_eq!(
        message(15, 16, 8),
        "the training set's 15 samples cannot be split into 8 data shards, because BatchNorm \
         needs at least 2 samples per shard; lower training.data_shards to 7 or fewer"
    );
    assert_eq!(
        message(0, 16, 8),
        "the training split is too small: BatchNorm needs at least 2 samples (got 0)"
    );
}

fn short_batch_sizes(samples: u64, global_batch: u64, data_shards: u32) -> Vec<u64> {
    let plan = EpochPlan::with_short_last_batch(samples, global_batch, data_shards).unwrap();
    let batches = (0..plan.steps()).map(|step| plan.batch(step));
    batches.map(|batch| batch.end - batch.start).collect()
}

#[test]
fn short_last_batch_takes_samples_from_the_one_before_only_if_it_is_split() {
    assert_eq!(short_batch_sizes(17, 8, 1), [8, 8, 1]);
    assert_eq!(short_batch_sizes(21, 8, 2), [8, 8, 5]);
    assert_eq!(short_batch_sizes(17, 8, 2), [8, 5, 4]);
    assert_eq!(short_batch_sizes(5, 8, 2), [5]);
    assert!(EpochPlan::with_short_last_batch(3, 8, 4).is_err());
    assert!(EpochPlan::with_short_last_batch(0, 8, 1).is_err());
}

#[test]
fn epoch_with_a_short_last_batch_has_every_sample_once_and_no_empty_shard() {
    for (shards, shard_size) in [(1, 1), (1, 4), (2, 2), (3, 2), (3, 3), (4, 5)] {
        let global_batch = u64::from(shards) * shard_size;
        for samples in u64::from(shards)..70 {
            let plan = EpochPlan::with_short_last_batch(samples, global_batch, shards).unwrap();
            assert_eq!(plan.steps(), samples.div_ceil(global_batch));
            let mut next = 0;
            for step in 0..plan.steps() {
                for shard in (0..shards).map(ShardIndex) {
                    let positions = plan.shard(step, shard);
                    assert_eq!(positions.start, next);
                    assert!((1..=plan.largest_shard()).contains(&(positions.end - next)));
                    next = positions.end;
                }
            }
            assert_eq!(next, samples);
        }
    }
}

//! Balances a job's data shards (the fixed parts of each batch) across workers of different speeds.
//!
//! The assignment does not affect results, so the only goal is to minimize the time of the slowest
//! worker, which is the step time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::ids::ShardIndex;
use crate::partition::part;

/// An unequal assignment must shorten a step by at least this much, because timings are noisy.
pub const MIN_SAVED_PERCENT: u64 = 15;

/// A worker that takes this many times as long for a data shard as the others is a straggler.
pub const STRAGGLER_RATIO: f64 = 1.5;

/// The slowest worker and the ratio of its time to the median of the others, if it is a straggler.
pub fn straggler<W>(shard_times: impl Iterator<Item = (W, f64)>) -> Option<(W, f64)> {
    let mut times = Vec::from_iter(shard_times);
    times.sort_by(|(_, a), (_, b)| a.total_cmp(b));
    let (slowest, time) = times.pop()?;
    let (_, median) = times.get(times.len() / 2)?;
    let ratio = time / median;
    (ratio >= STRAGGLER_RATIO).then_some((slowest, ratio))
}

/// How many data shards each member owns, and the resulting step time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardAssignment {
    /// Shard counts by member. Each member's shards are contiguous.
    pub shards: Vec<u32>,
    /// Compute time of the slowest member in one step.
    pub step_us: u64,
}

impl ShardAssignment {
    /// Takes each member's shard count and time per shard, in the same order.
    #[must_use]
    pub fn new(shards: Vec<u32>, shard_us: &[u64]) -> Self {
        let totals_us = shards.iter().zip(shard_us);
        let totals_us =
            totals_us.map(|(shards, each_us)| each_us.saturating_mul(u64::from(*shards)));
        let step_us = totals_us.max().unwrap_or(0);
        Self { shards, step_us }
    }

    /// Splits the shards evenly, like [`crate::partition::owned_shards`].
    ///
    /// # Panics
    /// If there are no members.
    #[must_use]
    pub fn equal(data_shards: u32, shard_us: &[u64]) -> Self {
        let world_size = shard_us.len() as u64;
        let shard_count = |rank| {
            let range = part(u64::from(data_shards), world_size, rank);
            u32::try_from(range.end - range.start).unwrap_or(data_shards)
        };
        Self::new((0..world_size).map(shard_count).collect(), shard_us)
    }

    /// The fastest assignment that gives every member a shard. Falls back to an even split if that
    /// is as fast, or if any time is unknown (0).
    ///
    /// # Panics
    /// If there are no members.
    #[must_use]
    pub fn balanced(data_shards: u32, shard_us: &[u64]) -> Self {
        let equal = Self::equal(data_shards, shard_us);
        // Every member starts with one shard; `unassigned` counts the rest. With fewer shards than
        // members there is nothing to balance.
        let Some(mut unassigned) = (data_shards as usize).checked_sub(shard_us.len()) else {
            return equal;
        };
        if shard_us.contains(&0) {
            return equal;
        }
        // Greedily give each shard to the member that would finish it first. This is optimal: no
        // other member could finish one of the slowest member's shards earlier.
        //
        // The min-heap holds one candidate per member: (its finish time with one more shard, that
        // shard count, its rank). The first candidates are thus for 2 shards.
        let candidate = |shards: u32, rank: usize| {
            let done_us = shard_us[rank].saturating_mul(u64::from(shards));
            Reverse((done_us, shards, rank))
        };
        let mut candidates: BinaryHeap<_> =
            (0..shard_us.len()).map(|rank| candidate(2, rank)).collect();
        let mut shards = vec![1; shard_us.len()];
        while unassigned > 0
            && let Some(Reverse((_, count, rank))) = candidates.pop()
        {
            shards[rank] = count;
            candidates.push(candidate(count + 1, rank));
            unassigned -= 1;
        }
        let balanced = Self::new(shards, shard_us);
        if balanced.step_us < equal.step_us {
            balanced
        } else {
            equal
        }
    }

    /// The balanced assignment if it saves at least [`MIN_SAVED_PERCENT`], else an even split.
    ///
    /// # Panics
    /// If there are no members.
    #[must_use]
    pub fn balanced_if_worthwhile(data_shards: u32, shard_us: &[u64]) -> Self {
        let equal = Self::equal(data_shards, shard_us);
        let balanced = Self::balanced(data_shards, shard_us);
        if balanced.saved_percent(&equal) >= MIN_SAVED_PERCENT {
            balanced
        } else {
            equal
        }
    }

    /// Percentage of step time saved relative to `other`; 0 if this assignment is not faster.
    #[must_use]
    pub fn saved_percent(&self, other: &Self) -> u64 {
        let saved_us = other.step_us.saturating_sub(self.step_us);
        let percent = u128::from(saved_us) * 100 / u128::from(other.step_us.max(1));
        u64::try_from(percent).unwrap_or(100)
    }

    /// The shards of each member.
    pub fn owned(&self) -> impl Iterator<Item = Vec<ShardIndex>> {
        let mut all = (0..).map(ShardIndex);
        let counts = self.shards.iter();
        counts.map(move |count| all.by_ref().take(*count as usize).collect())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::partition::owned_shards;
    use crate::property_tests::reproducible;

    /// Finds the shortest step time by brute force, giving every member at least one shard.
    fn shortest_us(shards: u32, shard_us: &[u64]) -> u64 {
        let Some((first, others)) = shard_us.split_first() else {
            return if shards == 0 { 0 } else { u64::MAX };
        };
        let step_us =
            |count: u32| (first * u64::from(count)).max(shortest_us(shards - count, others));
        (1..=shards).map(step_us).min().unwrap_or(u64::MAX)
    }

    #[test]
    fn member_that_takes_twice_as_long_owns_half_as_much() {
        let balanced = ShardAssignment::balanced(10, &[100, 200, 100]);
        assert_eq!(balanced.shards, [4, 2, 4]);
        assert_eq!(balanced.step_us, 400);
        let equal = ShardAssignment::equal(10, &[100, 200, 100]);
        assert_eq!(
            (equal.shards.as_slice(), equal.step_us),
            ([3, 3, 4].as_slice(), 600)
        );
        assert_eq!(balanced.saved_percent(&equal), 33);
        assert_eq!(equal.saved_percent(&balanced), 0);
        let second = [4, 5].map(ShardIndex);
        assert_eq!(balanced.owned().nth(1).unwrap(), second);
    }

    #[test]
    fn split_stays_even_without_a_gain_or_with_an_unknown_time() {
        for times in [[110, 100], [100, 0]] {
            let equal = ShardAssignment::equal(3, &times);
            assert_eq!(ShardAssignment::balanced(3, &times), equal);
        }
        let too_few_shards = ShardAssignment::balanced(1, &[100, 900]);
        assert_eq!(too_few_shards, ShardAssignment::equal(1, &[100, 900]));
    }

    #[test]
    fn split_stays_even_for_a_small_difference() {
        let shards = |shard_us: &[u64]| ShardAssignment::balanced_if_worthwhile(8, shard_us).shards;
        assert_eq!(shards(&[100, 110]), [4, 4]);
        assert_eq!(shards(&[100, 160]), [5, 3]);
    }

    proptest! {
        #![proptest_config(reproducible())]

        #[test]
        fn balanced_assignment_is_optimal(
            shard_us in prop::collection::vec(1u64..1_000, 1..5),
            extra_shards in 0u32..8,
        ) {
            let world_size = u32::try_from(shard_us.len()).unwrap();
            let shards = world_size + extra_shards;
            let balanced = ShardAssignment::balanced(shards, &shard_us);
            prop_assert_eq!(balanced.step_us, shortest_us(shards, &shard_us));
            let owned: Vec<_> = balanced.owned().flatten().collect();
            prop_assert_eq!(owned, (0..shards).map(ShardIndex).collect::<Vec<_>>());
            prop_assert!(balanced.shards.iter().all(|count| *count > 0));
            let equal = ShardAssignment::equal(shards, &shard_us);
            for (rank, owned) in (0..).map(crate::ids::Rank).zip(equal.owned()) {
                prop_assert_eq!(owned, owned_shards(shards, world_size, rank));
            }
        }
    }
}

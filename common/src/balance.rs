//! How many data shards each member owns where some compute faster than others.
//!
//! Who computes a shard changes no bit of the result, so that only time matters: a step takes as long as its slowest member.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::ids::{Rank, ShardIndex};
use crate::partition::part;

/// Unequal parts must save so much of a step: measured times are never quite the same.
pub const LEAST_SAVED_PERCENT: u64 = 15;

/// A worker that takes this many times as long for a data shard as the others is a straggler.
const STRAGGLER_RATIO: f64 = 1.5;

/// The slowest worker and the ratio of its time to the median of the others, if it is a straggler.
pub fn straggler<W>(shard_times: impl Iterator<Item = (W, f64)>) -> Option<(W, f64)> {
    let mut times = Vec::from_iter(shard_times);
    times.sort_by(|(_, one), (_, other)| one.total_cmp(other));
    let (slowest, time) = times.pop()?;
    let (_, median) = times.get(times.len() / 2)?;
    let ratio = time / median;
    (ratio >= STRAGGLER_RATIO).then_some((slowest, ratio))
}

/// How many data shards each member owns, and what that costs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Division {
    /// By rank; the shards of a member are a contiguous run.
    pub shards: Vec<u32>,
    /// What the slowest member computes in one step, in microseconds.
    pub step_us: u64,
}

impl Division {
    /// Members that own so many shards, and take so long for each, by rank.
    #[must_use]
    pub fn new(shards: Vec<u32>, shard_us: &[u64]) -> Self {
        let own_us = shards.iter().zip(shard_us);
        let own_us = own_us.map(|(shards, each_us)| each_us.saturating_mul(u64::from(*shards)));
        let step_us = own_us.max().unwrap_or(0);
        Self { shards, step_us }
    }

    /// Equal parts, as [`crate::partition::owned_shards`] makes them.
    ///
    /// # Panics
    /// If there are no members: an error of the caller.
    #[must_use]
    pub fn equal(data_shards: u32, shard_us: &[u64]) -> Self {
        let world = shard_us.len() as u64;
        let own = |rank| {
            let own = part(u64::from(data_shards), world, rank);
            u32::try_from(own.end - own.start).unwrap_or(data_shards)
        };
        Self::new((0..world).map(own).collect(), shard_us)
    }

    /// The division with the shortest step, in which every member owns a shard; equal parts where none is shorter, or where
    /// someone's time is not known, which is said by 0.
    ///
    /// # Panics
    /// As [`Division::equal`].
    #[must_use]
    pub fn balanced(data_shards: u32, shard_us: &[u64]) -> Self {
        let equal = Self::equal(data_shards, shard_us);
        let Some(mut left) = (data_shards as usize).checked_sub(shard_us.len()) else {
            return equal;
        };
        if shard_us.contains(&0) {
            return equal;
        }
        // One after the other, each shard goes to whoever is done with it first. No other division has a shorter step: to take a
        // shard from the slowest member, someone would have to be done with one more before.
        let with = |shards: u32, rank: usize| {
            let done_us = shard_us[rank].saturating_mul(u64::from(shards));
            Reverse((done_us, shards, rank))
        };
        let mut next: BinaryHeap<_> = (0..shard_us.len()).map(|rank| with(2, rank)).collect();
        let mut shards = vec![1; shard_us.len()];
        while left > 0
            && let Some(Reverse((_, own, rank))) = next.pop()
        {
            shards[rank] = own;
            next.push(with(own + 1, rank));
            left -= 1;
        }
        let balanced = Self::new(shards, shard_us);
        if balanced.step_us < equal.step_us {
            balanced
        } else {
            equal
        }
    }

    /// The balanced division where it is worth while, else equal parts.
    ///
    /// # Panics
    /// As [`Division::equal`].
    #[must_use]
    pub fn worthwhile(data_shards: u32, shard_us: &[u64]) -> Self {
        let equal = Self::equal(data_shards, shard_us);
        let balanced = Self::balanced(data_shards, shard_us);
        if balanced.saved_percent(&equal) >= LEAST_SAVED_PERCENT {
            balanced
        } else {
            equal
        }
    }

    /// How much shorter its step is than that of another, in whole percent; 0 where it is not.
    #[must_use]
    pub fn saved_percent(&self, other: &Self) -> u64 {
        let saved_us = other.step_us.saturating_sub(self.step_us);
        let percent = u128::from(saved_us) * 100 / u128::from(other.step_us.max(1));
        u64::try_from(percent).unwrap_or(100)
    }

    /// The shards of `rank`.
    #[must_use]
    pub fn owned(&self, rank: Rank) -> Vec<ShardIndex> {
        let before = self.shards.iter().take(rank.0 as usize);
        let begin: u32 = before.sum();
        let own = self.shards.get(rank.0 as usize).copied().unwrap_or(0);
        (begin..begin + own).map(ShardIndex).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::partition::owned_shards;
    use crate::property_tests::reproducible;

    /// The shortest step that any division has in which everyone owns a shard.
    fn shortest_us(shards: u32, shard_us: &[u64]) -> u64 {
        let Some((first, others)) = shard_us.split_first() else {
            return if shards == 0 { 0 } else { u64::MAX };
        };
        let with = |own: u32| (first * u64::from(own)).max(shortest_us(shards - own, others));
        (1..=shards).map(with).min().unwrap_or(u64::MAX)
    }

    #[test]
    fn member_that_takes_twice_as_long_owns_half_as_much() {
        let balanced = Division::balanced(10, &[100, 200, 100]);
        assert_eq!(balanced.shards, [4, 2, 4]);
        assert_eq!(balanced.step_us, 400);
        let equal = Division::equal(10, &[100, 200, 100]);
        assert_eq!(
            (equal.shards.as_slice(), equal.step_us),
            ([3, 3, 4].as_slice(), 600)
        );
        assert_eq!(balanced.saved_percent(&equal), 33);
        assert_eq!(equal.saved_percent(&balanced), 0);
        let second = [4, 5].map(ShardIndex);
        assert_eq!(balanced.owned(Rank(1)), second);
    }

    #[test]
    fn equal_parts_stay_where_nothing_is_shorter_or_someone_is_not_known() {
        for times in [[110, 100], [100, 0]] {
            let equal = Division::equal(3, &times);
            assert_eq!(Division::balanced(3, &times), equal);
        }
        let crowded = Division::balanced(1, &[100, 900]);
        assert_eq!(crowded, Division::equal(1, &[100, 900]));
    }

    #[test]
    fn parts_stay_equal_for_a_small_difference() {
        let shards = |shard_us: &[u64]| Division::worthwhile(8, shard_us).shards;
        assert_eq!(shards(&[100, 110]), [4, 4]);
        assert_eq!(shards(&[100, 160]), [5, 3]);
    }

    proptest! {
        #![proptest_config(reproducible())]

        #[test]
        fn no_division_has_a_shorter_step(
            shard_us in prop::collection::vec(1u64..1_000, 1..5),
            more in 0u32..8,
        ) {
            let world = u32::try_from(shard_us.len()).unwrap();
            let shards = world + more;
            let balanced = Division::balanced(shards, &shard_us);
            prop_assert_eq!(balanced.step_us, shortest_us(shards, &shard_us));
            let owned: Vec<_> = (0..world).flat_map(|rank| balanced.owned(Rank(rank))).collect();
            prop_assert_eq!(owned, (0..shards).map(ShardIndex).collect::<Vec<_>>());
            prop_assert!(balanced.shards.iter().all(|own| *own > 0));
            let equal = Division::equal(shards, &shard_us);
            for rank in (0..world).map(Rank) {
                prop_assert_eq!(equal.owned(rank), owned_shards(shards, world, rank));
            }
        }
    }
}

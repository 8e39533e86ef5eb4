//! Decides from which of several weighted sources each draw of a data shard comes.
//!
//! A data shard's draws are numbered through the whole job. The sources take turns as in
//! Bresenham's line algorithm, so every batch has nearly the proportions of the weights, and any
//! draw is found without replaying the earlier ones.

use crate::ids::{EpochIndex, ShardIndex};
use crate::partition::EpochPlan;

/// The whole number that stands for the largest weight.
const LARGEST_WEIGHT: f64 = (1u64 << 40) as f64;

/// The turns of the sources in a job.
#[derive(Clone, Debug)]
pub struct Mixture {
    sources: Vec<Share>,
    plan: EpochPlan,
}

/// The fraction that a source takes of the draws that the earlier sources leave.
#[derive(Clone, Copy, Debug)]
struct Share {
    weight: u128,
    /// The sum of this weight and all later ones.
    remaining_weight: u128,
}

/// Where a draw comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceDraw {
    pub source: usize,
    /// How often the data shard has drawn from this source before.
    pub number: u64,
}

impl Mixture {
    /// `weights` must be positive, and there must be at least one.
    #[must_use]
    pub fn new(weights: &[f64], plan: EpochPlan) -> Self {
        let largest = weights.iter().copied().fold(0.0, f64::max);
        let mut sources = Vec::new();
        let mut remaining_weight = 0;
        for weight in weights.iter().rev() {
            let weight = ((weight / largest * LARGEST_WEIGHT) as u128).max(1);
            remaining_weight += weight;
            sources.push(Share {
                weight,
                remaining_weight,
            });
        }
        sources.reverse();
        Self { sources, plan }
    }

    /// The number of draws of `shard` before step `step` of `pass`.
    #[must_use]
    pub fn draws_before(&self, pass: EpochIndex, step: u64, shard: ShardIndex) -> u64 {
        let per_pass = self.plan.shard_samples_before(self.plan.steps(), shard);
        u64::from(pass.0) * per_pass + self.plan.shard_samples_before(step, shard)
    }

    /// The source of the draw number `draw` of `shard`.
    #[must_use]
    pub fn draw(&self, shard: ShardIndex, mut draw: u64) -> SourceDraw {
        let mut source = 0;
        // The last source takes all that is left, which ends the loop.
        loop {
            let number = self.taken(source, shard, draw);
            if self.taken(source, shard, draw + 1) > number {
                return SourceDraw { source, number };
            }
            draw -= number;
            source += 1;
        }
    }

    /// The draws from each source, by all data shards, before step `step` of `pass`.
    #[must_use]
    pub fn counts_before(&self, pass: EpochIndex, step: u64) -> Vec<u64> {
        let mut counts = vec![0; self.sources.len()];
        for shard in (0..self.plan.data_shards()).map(ShardIndex) {
            let mut draws = self.draws_before(pass, step, shard);
            for (source, count) in counts.iter_mut().enumerate() {
                let taken = self.taken(source, shard, draws);
                *count += taken;
                draws -= taken;
            }
        }
        counts
    }

    /// How many `source` takes of the first `draws` that the earlier sources leave.
    fn taken(&self, source: usize, shard: ShardIndex, draws: u64) -> u64 {
        let share = self.sources[source];
        // The data shards are out of phase, so that a rare source is spread over the steps.
        let shards = u128::from(self.plan.data_shards());
        let phase = share.remaining_weight * u128::from(shard.0) / shards;
        ((u128::from(draws) * share.weight + phase) / share.remaining_weight) as u64
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn sources_are_read_without_gaps_and_in_proportion_after_every_step(
            weights in prop::collection::vec(0.01f64..10.0, 1..5),
            samples in 20u64..90,
            shards in 1u32..4,
        ) {
            let plan = EpochPlan::with_short_last_batch(samples, 12, shards).unwrap();
            let mixture = Mixture::new(&weights, plan);
            let mut drawn = vec![vec![0; weights.len()]; shards as usize];
            for step in 0..3 * plan.steps() {
                let pass = EpochIndex((step / plan.steps()) as u32);
                let step = step % plan.steps();
                let counts = mixture.counts_before(pass, step);
                let total = counts.iter().sum::<u64>() as f64;
                for (source, count) in counts.into_iter().enumerate() {
                    prop_assert_eq!(count, drawn.iter().map(|shard| shard[source]).sum::<u64>());
                    let ideal = total * weights[source] / weights.iter().sum::<f64>();
                    let tolerance = f64::from(shards) * weights.len() as f64;
                    prop_assert!((count as f64 - ideal).abs() <= tolerance);
                }
                for shard in (0..shards).map(ShardIndex) {
                    let first = mixture.draws_before(pass, step, shard);
                    for draw in (first..).take(plan.shard(step, shard).count()) {
                        let draw = mixture.draw(shard, draw);
                        let count = &mut drawn[shard.0 as usize][draw.source];
                        prop_assert_eq!(draw.number, *count);
                        *count += 1;
                    }
                }
            }
        }
    }
}

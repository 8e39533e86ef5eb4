//! Splits an epoch into steps and each step's batch into *data shards* (micro-batches), and assigns
//! shards to workers. A *position* is an index into the epoch's sample order.
//!
//! Batch sizes differ by at most one sample, as do shard sizes, so nothing is dropped or padded and
//! there is no tiny last batch. [`crate::sample_plan`] covers jobs that need full batches instead,
//! or the batches of a script's Trainer.

use std::ops::Range;

use crate::diagnostic::{Code, Diagnostic};
use crate::ids::{Rank, ShardIndex};

/// BatchNorm needs two samples to have a variance.
pub const MIN_SHARD_SAMPLES: u64 = 2;

/// How an epoch is cut into steps and steps into shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochPlan {
    samples: u64,
    steps: u64,
    data_shards: u32,
    /// `None` if the batches are of nearly equal size.
    short_end: Option<ShortEnd>,
}

/// The batch sizes of an epoch that ends with a short batch. The one before it may be short too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ShortEnd {
    full_batch: u64,
    last_batch: u64,
}

/// Why an epoch can't be split into steps and shards.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.diagnostic())]
pub enum PlanError {
    /// The training split has fewer than two samples.
    NoBatch { samples: u64 },
    /// Even a single step with all samples would have undersized shards.
    TooFewSamples { samples: u64, data_shards: u32 },
    /// The job takes only full batches, and the samples don't fill one.
    NoFullBatch { samples: u64, global_batch: u64 },
    /// A rank would have no sample in the last step.
    IdleRank { samples: u64, data_shards: u32 },
}

impl PlanError {
    #[must_use]
    pub fn diagnostic(&self) -> Diagnostic {
        let error = |headline: String| Diagnostic::error(Code::BATCH_SIZE, headline);
        match *self {
            Self::NoBatch { samples } => error(format!(
                "the training split is too small: BatchNorm needs at least {MIN_SHARD_SAMPLES} \
                 samples (got {samples})"
            )),
            Self::TooFewSamples {
                samples,
                data_shards,
            } => {
                let max_shards = samples / MIN_SHARD_SAMPLES;
                error(format!(
                    "the training set's {samples} samples cannot be split into {data_shards} data \
                     shards, because BatchNorm needs at least {MIN_SHARD_SAMPLES} samples per shard"
                ))
                .hint(format!(
                    "lower training.data_shards to {max_shards} or fewer"
                ))
            }
            Self::NoFullBatch {
                samples,
                global_batch,
            } => error(format!(
                "the training set has {samples} samples, fewer than one batch of {global_batch}, \
                 and this job drops incomplete batches"
            ))
            .hint("lower training.global_batch"),
            Self::IdleRank {
                samples,
                data_shards,
            } => error(format!(
                "the training set's {samples} samples are too few for {data_shards} data shards, \
                 each of which needs a sample in every step"
            ))
            .hint("lower training.data_shards"),
        }
    }
}

impl EpochPlan {
    /// Splits an epoch into `ceil(samples / global_batch)` steps of `data_shards` shards each. If a
    /// shard would get fewer than [`MIN_SHARD_SAMPLES`], uses fewer, larger batches (one fewer for
    /// a valid spec).
    ///
    /// # Errors
    /// If shards would be too small even with a single step.
    pub fn new(samples: u64, global_batch: u64, data_shards: u32) -> Result<Self, PlanError> {
        if samples < MIN_SHARD_SAMPLES {
            return Err(PlanError::NoBatch { samples });
        }
        let (global_batch, data_shards) = (global_batch.max(1), data_shards.max(1));
        // The most steps for which every shard still gets its minimum of samples.
        let max_steps = samples / (MIN_SHARD_SAMPLES * u64::from(data_shards));
        if max_steps == 0 {
            return Err(PlanError::TooFewSamples {
                samples,
                data_shards,
            });
        }
        let steps = samples.div_ceil(global_batch).min(max_steps);
        Ok(Self {
            samples,
            steps,
            data_shards,
            short_end: None,
        })
    }

    /// Steps of exactly `global_batch` samples. The positions after the last one are left out.
    ///
    /// # Errors
    /// If the samples don't fill one batch.
    pub fn with_full_batches(
        samples: u64,
        global_batch: u64,
        data_shards: u32,
    ) -> Result<Self, PlanError> {
        match samples.checked_div(global_batch) {
            None | Some(0) => Err(PlanError::NoFullBatch {
                samples,
                global_batch,
            }),
            Some(steps) => Ok(Self {
                samples: steps * global_batch,
                steps,
                data_shards: data_shards.max(1),
                short_end: None,
            }),
        }
    }

    /// Steps of `global_batch` samples, and a last one with the rest, as a `DataLoader` makes them.
    /// If that step is split and its shards would have fewer than [`MIN_SHARD_SAMPLES`], it takes
    /// samples from the step before it.
    ///
    /// # Errors
    /// If a shard would still be empty.
    pub fn with_short_last_batch(
        samples: u64,
        global_batch: u64,
        data_shards: u32,
    ) -> Result<Self, PlanError> {
        let full_batch = global_batch.clamp(1, samples.max(1));
        let shards = u64::from(data_shards.max(1));
        let steps = samples.div_ceil(full_batch);
        let mut last_batch = samples - steps.saturating_sub(1) * full_batch;
        if shards > 1 {
            let half_of_both = u64::midpoint(full_batch, last_batch);
            last_batch = last_batch.max(half_of_both.min(MIN_SHARD_SAMPLES * shards));
        }
        if last_batch < shards {
            return Err(PlanError::IdleRank {
                samples,
                data_shards,
            });
        }
        Ok(Self {
            samples,
            steps,
            data_shards: data_shards.max(1),
            short_end: Some(ShortEnd {
                full_batch,
                last_batch,
            }),
        })
    }

    /// Steps of an epoch.
    #[must_use]
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// Samples of an epoch.
    #[must_use]
    pub fn samples(&self) -> u64 {
        self.samples
    }

    /// Data shards that each step is cut into.
    #[must_use]
    pub fn data_shards(&self) -> u32 {
        self.data_shards
    }

    /// Positions of step `step` of the epoch.
    #[must_use]
    pub fn batch(&self, step: u64) -> Range<u64> {
        let Some(sizes) = self.short_end else {
            return part(self.samples, self.steps, step);
        };
        let last_start = self.samples - sizes.last_batch;
        if step + 1 >= self.steps {
            return last_start..self.samples;
        }
        let start = step * sizes.full_batch;
        start..last_start.min(start + sizes.full_batch)
    }

    /// Positions of shard `shard` in step `step` of the epoch.
    #[must_use]
    pub fn shard(&self, step: u64, shard: ShardIndex) -> Range<u64> {
        let batch = self.batch(step);
        let offsets = part(
            batch.end - batch.start,
            u64::from(self.data_shards),
            u64::from(shard.0),
        );
        batch.start + offsets.start..batch.start + offsets.end
    }

    /// The number of samples that the first `shards` data shards take in the first `steps` steps.
    #[must_use]
    pub fn samples_of_first(&self, steps: u64, shards: u64) -> u64 {
        // What these data shards take of one batch of this size.
        let taken = |size| part(size, self.data_shards.into(), shards).start;
        if let Some(sizes) = self.short_end {
            let full_batches = steps.min(self.steps.saturating_sub(2));
            let short_batches = (full_batches..steps).map(|step| self.batch(step));
            let of_short_batches = short_batches.map(|batch| taken(batch.end - batch.start));
            return full_batches * taken(sizes.full_batch) + of_short_batches.sum::<u64>();
        }
        let small_size = self.samples / self.steps;
        // A large batch has one sample more than a small one, so the surplus counts the large ones.
        let large_batches = self.batch(steps).start - small_size * steps;
        (steps - large_batches) * taken(small_size) + large_batches * taken(small_size + 1)
    }

    /// The number of samples that `shard` takes in the steps before `step`.
    #[must_use]
    pub fn shard_samples_before(&self, step: u64, shard: ShardIndex) -> u64 {
        let shard = u64::from(shard.0);
        self.samples_of_first(step, shard + 1) - self.samples_of_first(step, shard)
    }

    /// Samples of the largest shard of any step.
    #[must_use]
    pub fn largest_shard(&self) -> u64 {
        let largest_batch = match self.short_end {
            Some(sizes) => sizes.full_batch,
            None => self.samples.div_ceil(self.steps),
        };
        largest_batch.div_ceil(u64::from(self.data_shards))
    }
}

/// Splits `0..total` into `parts` contiguous ranges whose sizes differ by at most one, and returns
/// the one at `index`.
///
/// # Panics
/// If `parts` is 0.
#[must_use]
pub fn part(total: u64, parts: u64, index: u64) -> Range<u64> {
    let bound = |i: u64| {
        let product = u128::from(i) * u128::from(total) / u128::from(parts);
        u64::try_from(product).unwrap_or(total)
    };
    bound(index)..bound(index + 1)
}

/// The contiguous shards that `rank` owns in an even split. Every worker gets at least one, unless
/// there are more workers than shards.
///
/// # Panics
/// If `world_size` is 0.
#[must_use]
pub fn owned_shards(data_shards: u32, world_size: u32, rank: Rank) -> Vec<ShardIndex> {
    let range = part(
        u64::from(data_shards),
        u64::from(world_size),
        u64::from(rank.0),
    );
    range
        .filter_map(|shard| u32::try_from(shard).ok())
        .map(ShardIndex)
        .collect()
}

#[cfg(test)]
mod tests;

//! Determines which samples each step of a job takes, where its epochs end, and the sample count
//! and hash sum that `convoy audit` expects for each epoch.
//!
//! A *pass* goes through the training split once, in its own shuffled order. An *epoch* is the
//! steps between two evaluations. The two are the same unless the job trains for a number of steps
//! instead of epochs. A *draw* is one position in one step's batch.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::ids::{EpochIndex, ShardIndex, StepIndex};
use crate::ledger::EpochSums;
use crate::order::{SampleOrder, dataset_hash_sum, sample_hash};
use crate::partition::{EpochPlan, PlanError};
use crate::spec::{BatchChange, ForkSpec, JobSpec};

/// How a job cuts its passes into batches, and its steps into epochs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Batching {
    /// An epoch has each sample once, in batches of nearly equal size.
    #[default]
    EverySample,
    /// An epoch is one pass in full batches.
    FullBatches,
    /// Full batches, with epochs that ignore the ends of passes. The last epoch may be shorter.
    BySteps { steps: u64, steps_per_epoch: u64 },
    /// An epoch is one pass in full batches, and a last batch with the remaining samples.
    ShortLastBatch { has_sampler: bool },
    /// The batches of `ShortLastBatch`, with the epochs of `BySteps`.
    ShortLastBatchBySteps { steps: u64, steps_per_epoch: u64 },
}

impl Batching {
    /// Whether the audit counts draws, because an epoch does not have each sample exactly once.
    #[must_use]
    pub fn counts_draws(self) -> bool {
        match self {
            Self::EverySample => false,
            Self::ShortLastBatch { has_sampler } => has_sampler,
            Self::FullBatches | Self::BySteps { .. } | Self::ShortLastBatchBySteps { .. } => true,
        }
    }
}

/// The plan of a whole job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SamplePlan {
    /// The batches of one pass.
    pub pass: EpochPlan,
    steps_per_epoch: u64,
    total_steps: u64,
    /// Whether the audit hashes draws instead of sample indexes; see `audited_entry`.
    counts_draws: bool,
    /// An epoch that counts draws in any case, because a fork has changed its order.
    reordered_epoch: Option<EpochIndex>,
}

impl SamplePlan {
    /// Plans a job whose training split has `samples` samples. `epochs` is ignored if the job
    /// trains by steps.
    ///
    /// # Errors
    /// If there are too few samples.
    pub fn new(
        samples: u64,
        global_batch: u64,
        data_shards: u32,
        epochs: u32,
        batching: Batching,
    ) -> Result<Self, PlanError> {
        let plan_pass = match batching {
            Batching::EverySample => EpochPlan::new,
            Batching::FullBatches | Batching::BySteps { .. } => EpochPlan::with_full_batches,
            Batching::ShortLastBatch { .. } | Batching::ShortLastBatchBySteps { .. } => {
                EpochPlan::with_short_last_batch
            }
        };
        let mut plan = Self::from_passes(plan_pass(samples, global_batch, data_shards)?, epochs);
        plan.counts_draws = batching.counts_draws();
        if let Batching::BySteps {
            steps,
            steps_per_epoch,
        }
        | Batching::ShortLastBatchBySteps {
            steps,
            steps_per_epoch,
        } = batching
        {
            plan.steps_per_epoch = steps_per_epoch.max(1);
            plan.total_steps = steps;
        }
        Ok(plan)
    }

    /// The plan of a job whose training split has `samples` samples.
    ///
    /// # Errors
    /// If there are too few samples.
    pub fn from_spec(spec: &JobSpec, samples: u64) -> Result<Self, PlanError> {
        let training = &spec.training;
        let batch = training.global_batch.into();
        let shards = spec.data_shards();
        let plan = Self::new(samples, batch, shards, training.epochs, spec.batching())?;
        Ok(plan.for_fork(spec.fork.as_ref()))
    }

    /// Makes the audit count draws in an epoch in which the fork repeats or omits samples.
    #[must_use]
    pub fn for_fork(self, fork: Option<&ForkSpec>) -> Self {
        let latest = fork.and_then(|fork| fork.inexact_changes().next_back());
        Self {
            reordered_epoch: latest.map(BatchChange::epoch),
            ..self
        }
    }

    /// Epochs that each take every sample once.
    #[must_use]
    pub fn from_passes(pass: EpochPlan, epochs: u32) -> Self {
        Self {
            pass,
            steps_per_epoch: pass.steps(),
            total_steps: pass.steps().saturating_mul(epochs.into()),
            counts_draws: false,
            reordered_epoch: None,
        }
    }

    /// The steps per epoch. Only the last epoch may be shorter.
    #[must_use]
    pub fn steps_per_epoch(&self) -> u64 {
        self.steps_per_epoch
    }

    #[must_use]
    pub fn total_steps(&self) -> u64 {
        self.total_steps
    }

    /// The pass that `step` belongs to, which selects the order of the samples.
    #[must_use]
    pub fn pass_of(&self, step: StepIndex) -> EpochIndex {
        EpochIndex(u32::try_from(step.0 / self.pass.steps()).unwrap_or(u32::MAX))
    }

    /// The positions in its pass that a data shard takes in `step`.
    #[must_use]
    pub fn positions(&self, step: StepIndex, shard: ShardIndex) -> Range<u64> {
        self.pass.shard(step.0 % self.pass.steps(), shard)
    }

    /// The number of samples consumed by all steps before `step`.
    #[must_use]
    pub fn samples_before(&self, step: StepIndex) -> u64 {
        let passes = step.0 / self.pass.steps();
        passes * self.pass.samples() + self.pass.batch(step.0 % self.pass.steps()).start
    }

    #[must_use]
    pub fn epoch_steps(&self, epoch: EpochIndex) -> Range<u64> {
        let start_of = |epoch: u64| (epoch * self.steps_per_epoch).min(self.total_steps);
        start_of(epoch.0.into())..start_of(u64::from(epoch.0) + 1)
    }

    /// The number of epochs that have ended after `step` steps.
    #[must_use]
    pub fn complete_epochs(&self, step: StepIndex) -> u64 {
        if step.0 >= self.total_steps {
            return self.total_steps.div_ceil(self.steps_per_epoch);
        }
        step.0 / self.steps_per_epoch
    }

    #[must_use]
    pub fn epoch_samples(&self, epoch: EpochIndex) -> u64 {
        let Range { start, end } = self.epoch_steps(epoch);
        self.samples_before(StepIndex(end)) - self.samples_before(StepIndex(start))
    }

    /// The sum of the hashes of all values that [`Self::audited_entry`] returns in `epoch`. The
    /// running time is proportional to the epoch's samples.
    #[must_use]
    pub fn epoch_hash_sum(&self, epoch: EpochIndex) -> u64 {
        // With or without draws, an epoch's entries are the numbers from 0 to below its sample
        // count.
        dataset_hash_sum(self.epoch_samples(epoch))
    }

    /// Whether the audit hashes draws instead of samples in the epoch that contains `step`.
    #[must_use]
    pub fn counts_draws_at(&self, step: StepIndex) -> bool {
        let contains_step = |epoch| self.epoch_steps(epoch).contains(&step.0);
        self.counts_draws || self.reordered_epoch.is_some_and(contains_step)
    }

    /// The number that the audit hashes for `sample`, which is at `position` in `step`. Normally
    /// this is the sample's index. If epochs don't contain each sample exactly once, it is the
    /// index of the draw within the epoch instead.
    #[must_use]
    pub fn audited_entry(&self, step: StepIndex, position: u64, sample: u64) -> u64 {
        if !self.counts_draws_at(step) {
            return sample;
        }
        let draws_before_pass = step.0 / self.pass.steps() * self.pass.samples();
        let epoch_start = StepIndex(step.0 - step.0 % self.steps_per_epoch);
        draws_before_pass + position - self.samples_before(epoch_start)
    }

    /// The sums that the last epoch must have if the job's script stops it after `steps` steps.
    /// `seed` is the job's. The running time is proportional to the epoch's samples.
    #[must_use]
    pub fn sums_until(&self, steps: StepIndex, seed: u64) -> EpochSums {
        let index = steps.0.saturating_sub(1) / self.steps_per_epoch;
        let epoch = EpochIndex(u32::try_from(index).unwrap_or(u32::MAX));
        let start = StepIndex(self.epoch_steps(epoch).start);
        let samples = self.samples_before(steps) - self.samples_before(start);
        let is_whole = samples == self.epoch_samples(epoch);
        let hash_sum = if is_whole || self.counts_draws_at(start) {
            dataset_hash_sum(samples)
        } else {
            let order = SampleOrder::new(seed, epoch, self.pass.samples());
            let hashes = (0..samples).map(|position| sample_hash(order.sample_at(position)));
            hashes.fold(0, u64::wrapping_add)
        };
        EpochSums {
            epoch,
            samples,
            hash_sum,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn by_steps(samples: u64, steps: u64, steps_per_epoch: u64) -> SamplePlan {
        let batching = Batching::BySteps {
            steps,
            steps_per_epoch,
        };
        SamplePlan::new(samples, 6, 3, 0, batching).unwrap()
    }

    #[test]
    fn full_batches_leave_out_the_rest_of_a_pass() {
        let plan = SamplePlan::new(20, 6, 3, 2, Batching::FullBatches).unwrap();
        assert_eq!(plan.total_steps(), 6);
        assert_eq!(plan.epoch_samples(EpochIndex(1)), 18);
        assert_eq!(plan.positions(StepIndex(5), ShardIndex(2)), 16..18);
    }

    #[test]
    fn full_batches_may_have_shards_of_one_sample() {
        let plan = SamplePlan::new(7, 3, 3, 1, Batching::FullBatches).unwrap();
        assert_eq!(plan.positions(StepIndex(1), ShardIndex(1)), 4..5);
    }

    #[test]
    fn too_few_samples_for_a_full_batch_are_refused() {
        let error = SamplePlan::new(5, 6, 3, 1, Batching::FullBatches).unwrap_err();
        assert!(error.to_string().contains("lower training.global_batch"));
    }

    #[test]
    fn epochs_of_a_job_by_steps_ignore_passes_and_the_last_is_shorter() {
        let plan = by_steps(20, 12, 5);
        assert_eq!(plan.pass_of(StepIndex(7)), EpochIndex(2));
        assert_eq!(plan.epoch_steps(EpochIndex(2)), 10..12);
        assert_eq!(plan.complete_epochs(StepIndex(11)), 2);
        assert_eq!(plan.complete_epochs(StepIndex(12)), 3);
    }

    proptest! {
        #[test]
        fn draws_of_each_epoch_add_up_to_its_hash_sum(
            samples in 6u64..60, steps in 1u64..40, steps_per_epoch in 1u64..15,
            has_short_batch: bool,
        ) {
            let mut plan = by_steps(samples, steps, steps_per_epoch);
            if has_short_batch {
                let batching = Batching::ShortLastBatchBySteps { steps, steps_per_epoch };
                plan = SamplePlan::new(samples, 6, 3, 0, batching).unwrap();
            }
            for epoch in (0..steps.div_ceil(steps_per_epoch) as u32).map(EpochIndex) {
                let mut hash_sum = 0u64;
                for step in plan.epoch_steps(epoch).map(StepIndex) {
                    for position in (0..3).flat_map(|shard| plan.positions(step, ShardIndex(shard))) {
                        let entry = plan.audited_entry(step, position, 0);
                        hash_sum = hash_sum.wrapping_add(sample_hash(entry));
                    }
                }
                prop_assert_eq!(hash_sum, plan.epoch_hash_sum(epoch));
            }
        }
    }
}

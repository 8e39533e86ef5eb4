//! Derives from a job spec how its samples are divided into batches.

use super::{JobSpec, PythonSpec};
use crate::partition::MIN_SHARD_SAMPLES;
use crate::sample_plan::Batching;

impl JobSpec {
    /// Whether all data shards of a full batch must have the same size. All batches are then full,
    /// unless the job [has a short last batch](Self::has_short_last_batch).
    #[must_use]
    pub fn has_equal_shards(&self) -> bool {
        self.training.drop_last
            || self.asks_for_ranks()
            || self.has_sampler()
            || self.has_batches_of_trainer()
    }

    fn asks_for_ranks(&self) -> bool {
        self.python.as_ref().is_some_and(PythonSpec::asks_for_ranks)
    }

    /// Whether the job takes the batches that its Trainer would. `python.main` alone does not imply
    /// that, since the order of a stored job's samples follows from its spec and must not change.
    fn has_batches_of_trainer(&self) -> bool {
        self.runs_trainer_loop() && (self.training.short_last_batch || self.asks_for_ranks())
    }

    /// Whether the plan covers all that a script's sampler draws, and not only its full batches.
    #[must_use]
    pub fn plans_all_draws(&self) -> bool {
        let training = &self.training;
        let is_requested = training.short_last_batch
            && !training.drop_last
            && training.steps.is_none()
            && self.python.is_some()
            && !self.has_decode();
        is_requested || self.has_batches_of_trainer()
    }

    /// Whether a pass ends with a batch of the remaining samples, as that of a `DataLoader` does.
    #[must_use]
    pub fn has_short_last_batch(&self) -> bool {
        // Every rank needs a sample in every step, so a batch of one sample each can't be short.
        let shards = self.data_shards();
        let can_be_short = shards == 1 || self.training.global_batch > shards;
        self.plans_all_draws() && !self.training.drop_last && can_be_short
    }

    /// The fewest samples that a data shard (micro-batch) may have.
    #[must_use]
    pub fn min_shard_samples(&self) -> u64 {
        // The minimum of two samples exists for BatchNorm. A script with equal shards is exempt
        // from it.
        if self.python.is_some() && self.has_equal_shards() {
            return 1;
        }
        MIN_SHARD_SAMPLES
    }

    #[must_use]
    pub fn batching(&self) -> Batching {
        match self.training.steps.zip(self.training.evaluate_every_steps) {
            Some((steps, interval)) if self.has_short_last_batch() => {
                Batching::ShortLastBatchBySteps {
                    steps: steps.into(),
                    steps_per_epoch: interval.into(),
                }
            }
            Some((steps, interval)) => Batching::BySteps {
                steps: steps.into(),
                steps_per_epoch: interval.into(),
            },
            None if self.has_short_last_batch() => Batching::ShortLastBatch {
                // The audit can't know the samples of a stopped epoch of raw data either.
                has_sampler: self.has_sampler() || self.raw_data().is_some(),
            },
            None if self.has_equal_shards() => Batching::FullBatches,
            None => Batching::EverySample,
        }
    }
}

//! Lists the micro-batches that a worker computes, as pure functions of the epoch plan and of the
//! data shards (fixed parts of each batch) that the worker owns.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;

use convoy_common::ids::{EpochIndex, Phase, ShardIndex, StepIndex};
use convoy_common::partition::{EpochPlan, part};
use convoy_common::sample_plan::SamplePlan;

use crate::batch::{BatchRequest, Split};

impl BatchRequest {
    /// The batch of one data shard in `step`.
    #[must_use]
    pub fn training(plan: &SamplePlan, step: StepIndex, shard: ShardIndex) -> Self {
        Self {
            split: Split::Train,
            epoch: plan.pass_of(step),
            step,
            shard,
            positions: plan.positions(step, shard),
        }
    }
}

/// The training requests for the `owned` shards, from global step `start` to the end of `epochs`.
/// Within a step, shards are in ascending order. Steps before `epochs` are skipped.
pub fn training_requests(
    plan: &EpochPlan,
    epochs: Range<EpochIndex>,
    owned: &[ShardIndex],
    start: StepIndex,
) -> impl Iterator<Item = BatchRequest> + Send + use<> {
    let plan = SamplePlan::from_passes(*plan, epochs.end.0);
    let first = start.0.max(plan.epoch_steps(epochs.start).start);
    step_requests(plan, first..plan.total_steps(), owned)
}

fn step_requests(
    plan: SamplePlan,
    steps: Range<u64>,
    owned: &[ShardIndex],
) -> impl Iterator<Item = BatchRequest> + Send + use<> {
    // Shared, so that a step's requests allocate nothing.
    let shards: Arc<[ShardIndex]> = sorted_unique(owned).into();
    steps.map(StepIndex).flat_map(move |step| {
        let shards = Arc::clone(&shards);
        (0..shards.len()).map(move |index| BatchRequest::training(&plan, step, shards[index]))
    })
}

/// The evaluation requests for the `owned` shards. The `samples` are divided evenly into
/// `data_shards` shards, and each shard into batches of at most `micro_batch`. An empty shard has
/// no batches.
///
/// Epoch and step are 0 in every request, since test images do not depend on them.
///
/// # Panics
/// If `micro_batch` or `data_shards` is 0.
pub fn evaluation_requests(
    samples: u64,
    data_shards: u32,
    owned: &[ShardIndex],
    micro_batch: u64,
) -> impl Iterator<Item = BatchRequest> + Send + use<> {
    assert!(
        micro_batch > 0 && data_shards > 0,
        "micro-batches of {micro_batch} samples, {data_shards} shards"
    );
    sorted_unique(owned).into_iter().flat_map(move |shard| {
        let positions = part(samples, u64::from(data_shards), u64::from(shard.0));
        let length = positions.end - positions.start;
        let batches = length.div_ceil(micro_batch);
        (0..batches).map(move |batch| {
            let range = part(length, batches, batch);
            BatchRequest {
                split: Split::Test,
                epoch: EpochIndex(0),
                step: StepIndex(0),
                shard,
                positions: positions.start + range.start..positions.start + range.end,
            }
        })
    })
}

/// The sizes of the evaluation after each epoch. It uses the same number of shards as a training
/// step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvaluationSizes {
    /// Size of the test split.
    pub samples: u64,
    /// Size of the validation split, which is evaluated first; 0 if there is none.
    pub validation_samples: u64,
    /// Maximum batch size, at least 1.
    pub micro_batch: u64,
}

impl EvaluationSizes {
    /// The number of batches of `split` in one evaluation of the `owned` shards.
    ///
    /// # Panics
    /// As [`evaluation_requests`].
    #[must_use]
    pub fn batches(&self, plan: &EpochPlan, owned: &[ShardIndex], split: Split) -> usize {
        let requests = self.requests(plan, owned);
        requests.filter(|request| request.split == split).count()
    }

    fn requests(
        &self,
        plan: &EpochPlan,
        owned: &[ShardIndex],
    ) -> impl Iterator<Item = BatchRequest> + Send + use<> {
        let requests_for =
            |samples| evaluation_requests(samples, plan.data_shards(), owned, self.micro_batch);
        let validation = requests_for(self.validation_samples).map(|request| BatchRequest {
            split: Split::Validation,
            ..request
        });
        validation.chain(requests_for(self.samples))
    }
}

/// All requests for the `owned` shards after `start` completed steps: the rest of the current
/// epoch, its evaluation, and so on to the end of the job. Evaluation requests carry the pass of
/// the latest step and the number of steps completed.
///
/// With [`Phase::Evaluate`], the epoch that ended at `start` is evaluated first. With
/// [`Phase::Finish`], there are no requests.
///
/// # Panics
/// As [`evaluation_requests`].
pub fn job_requests(
    plan: &SamplePlan,
    owned: &[ShardIndex],
    start: StepIndex,
    phase: Phase,
    evaluation: EvaluationSizes,
) -> impl Iterator<Item = BatchRequest> + Send + use<> {
    let plan = *plan;
    let owned = owned.to_vec();
    let epochs = plan.complete_epochs(StepIndex(plan.total_steps()));
    // The first epoch that still has requests. `epochs` is one past the last, so it means none.
    let first = match phase {
        // A spare worker owns no shards, so it has no requests. Skip all epochs instead of
        // iterating over every step of the job to find that out.
        _ if owned.is_empty() => epochs,
        Phase::Train => plan.complete_epochs(start),
        // The previous epoch still has to be evaluated.
        Phase::Evaluate => start.0.saturating_sub(1) / plan.steps_per_epoch(),
        Phase::Finish => epochs,
    };
    (first..epochs).flat_map(move |epoch| {
        // The number of epochs is a u32.
        let steps = plan.epoch_steps(EpochIndex(epoch as u32));
        let training = step_requests(plan, steps.start.max(start.0)..steps.end, &owned);
        let evaluating = evaluation
            .requests(&plan.pass, &owned)
            .map(move |request| BatchRequest {
                epoch: plan.pass_of(StepIndex(steps.end - 1)),
                step: StepIndex(steps.end),
                ..request
            });
        training.chain(evaluating)
    })
}

fn sorted_unique(owned: &[ShardIndex]) -> Vec<ShardIndex> {
    let mut shards = owned.to_vec();
    shards.sort_unstable();
    shards.dedup();
    shards
}

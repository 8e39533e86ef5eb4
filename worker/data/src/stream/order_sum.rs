//! Computes what the audit has summed after some steps in the order of streamed data, without
//! reading a sample.

use std::sync::Arc;

use convoy_common::ids::{ShardIndex, StepIndex};
use convoy_common::order::sample_hash;
use convoy_common::sample_plan::SamplePlan;

use super::order::WindowOrder;
use crate::{BatchRequest, Dataset};

/// The hash sum of the audited entries in the steps of an epoch that precede `step`. `None` unless
/// `dataset` is streamed. The running time is proportional to the number of those entries.
#[must_use]
pub fn hash_sum_before(
    dataset: &dyn Dataset,
    plan: &SamplePlan,
    seed: u64,
    step: StepIndex,
) -> Option<u64> {
    let blocks = dataset.as_streamed()?.blocks()?;
    let order = WindowOrder::new(Arc::clone(blocks), plan.pass, seed);
    let epoch_start = step.0 - step.0 % plan.steps_per_epoch();
    let mut sum = 0u64;
    for step in (epoch_start..step.0).map(StepIndex) {
        for shard in (0..plan.pass.data_shards()).map(ShardIndex) {
            let request = BatchRequest::training(plan, step, shard);
            for position in request.positions.clone() {
                let (sample, _) = order.sample_at(&request, position);
                sum = sum.wrapping_add(sample_hash(plan.audited_entry(step, position, sample)));
            }
        }
    }
    Some(sum)
}

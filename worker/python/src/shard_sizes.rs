//! Explains the sizes of data shards to a script that fails on them.

use convoy_common::partition::EpochPlan;
use convoy_common::spec::JobSpec;

/// Gives the sizes, and says how to make them equal and even. `None` if they are both already.
pub(crate) fn hint(spec: &JobSpec, plan: &EpochPlan) -> Option<String> {
    if spec.has_equal_shards() {
        return None;
    }
    let samples = plan.samples();
    let shards = u64::from(plan.data_shards());
    let smallest = samples / plan.steps() / shards;
    let largest = plan.largest_shard();
    let sizes = if smallest < largest {
        format!("{smallest} or {largest}")
    } else if smallest % 2 == 1 {
        smallest.to_string()
    } else {
        return None;
    };
    let global_batch = u64::from(spec.training.global_batch);
    // A plan has at least two samples for each shard.
    let shard_size = (global_batch.min(samples) / shards / 2).max(1) * 2;
    let batch = shard_size * shards;
    let mut cures = Vec::new();
    if batch != global_batch {
        cures.push(format!("training.global_batch = {batch}"));
    }
    if !samples.is_multiple_of(batch) {
        cures.push("training.drop_last = true".to_owned());
    }
    Some(format!(
        "Data shards have {sizes} samples here, as an epoch spreads {samples} samples evenly over its steps and shards. If the code needs equal or even sizes, set {}, which gives each shard {shard_size}.",
        cures.join(" and ")
    ))
}

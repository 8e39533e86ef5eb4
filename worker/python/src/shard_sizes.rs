//! Builds a hint for errors in scripts that may need equal or even batch sizes. Convoy splits each
//! batch into data shards, whose sizes can be odd or differ by one.

use convoy_common::partition::EpochPlan;
use convoy_common::spec::JobSpec;

/// States the shard sizes, and which settings make them equal and even. Returns `None` if they
/// already are.
pub(crate) fn hint(spec: &JobSpec, plan: &EpochPlan) -> Option<String> {
    if spec.has_short_last_batch() {
        let is_short = !plan
            .samples()
            .is_multiple_of(spec.training.global_batch.into());
        let hint = "an epoch's last batch is short. If your code needs a constant batch size, set \
                    training.drop_last = true";
        return is_short.then(|| hint.to_owned());
    }
    if spec.has_equal_shards() {
        return None;
    }
    let samples = plan.samples();
    let shards = u64::from(plan.data_shards());
    let smallest = samples / plan.steps() / shards;
    let largest = plan.largest_shard();
    // The text for the current sizes. Shards that all have the same even size need no hint.
    let sizes = if smallest < largest {
        format!("{smallest} or {largest}")
    } else if smallest % 2 == 1 {
        smallest.to_string()
    } else {
        return None;
    };
    let global_batch = u64::from(spec.training.global_batch);
    // Round the shard size down to an even number. A plan has at least two samples per shard.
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
        "data shards have {sizes} samples here, because each epoch spreads its {samples} samples \
         evenly over all steps and shards. If your code needs a constant or even batch size, set \
         {}, which gives each shard {shard_size}",
        cures.join(" and ")
    ))
}

//! Schedules recomputation checks. At regular intervals, a second worker recomputes one data shard
//! (a fixed part of the batch), and the two results are compared to detect faulty hardware or
//! nondeterministic code.

use convoy_common::ids::{ShardIndex, StepIndex};

/// The shard that is computed twice before `step`, if any. The checks cycle through the shards.
#[must_use]
pub fn recomputed_shard(step: StepIndex, every_steps: u64, shards: u64) -> Option<ShardIndex> {
    if step.0 == 0 || !step.0.is_multiple_of(every_steps) {
        return None;
    }
    // The first check is at step `every_steps`, and takes shard 0.
    let round = step.0 / every_steps - 1;
    let shard = round.checked_rem(shards)?;
    u32::try_from(shard).ok().map(ShardIndex)
}

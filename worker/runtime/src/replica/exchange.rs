//! Exchanges small vectors of integers between the members of a group, outside training steps.

use std::sync::Arc;

use convoy_collective::{
    Collective, CollectiveError, HostBuffer, OpTag, ReadyEvent, ReduceOp, SharedBuffer,
};
use convoy_common::ids::Rank;

/// Distinguishes these collective operations from others; see `super::handover`.
const TAG_PHASE: u8 = 253;

/// Reduces `values` element by element over all members, and waits for the result.
pub(super) fn all_reduce(
    group: &dyn Collective,
    values: Vec<i64>,
    operation: ReduceOp,
    tag: OpTag,
) -> Result<Vec<i64>, CollectiveError> {
    let buffer = Arc::new(HostBuffer::new(values));
    let shared = Arc::clone(&buffer) as Arc<dyn SharedBuffer>;
    group.wait(group.submit(shared, operation, tag, ReadyEvent::Immediate)?)?;
    Ok(buffer.values().to_vec())
}

/// The purpose of an exchange. Each topic has its own range of tags, so that exchanges can't be
/// confused. The order determines the tags, so new topics go last.
#[derive(Clone, Copy, Debug)]
pub(super) enum Topic {
    Folders,
    Handshake,
    Checkpoint,
    Benchmark,
}

/// A series of exchanges, which all members must make in the same order.
pub(super) struct GroupExchange<'g> {
    group: &'g dyn Collective,
    round: u32,
}

impl<'g> GroupExchange<'g> {
    pub(super) fn new(topic: Topic, group: &'g dyn Collective) -> Self {
        // The topic is in the high 16 bits, and the low ones count its exchanges.
        let round = (topic as u32) << 16;
        Self { group, round }
    }

    pub(super) fn rank(&self) -> Rank {
        self.group.rank()
    }

    /// Returns every member's `value`, by rank. Values must not be negative.
    pub(super) fn all_gather(&mut self, value: i64) -> Result<Vec<i64>, CollectiveError> {
        let mut values = vec![0; self.group.world() as usize];
        values[self.group.rank().0 as usize] = value;
        self.all_reduce_max(values)
    }

    /// Returns the element-wise maximum over all members.
    pub(super) fn all_reduce_max(&mut self, values: Vec<i64>) -> Result<Vec<i64>, CollectiveError> {
        let tag = OpTag {
            generation: 0,
            step: 0,
            phase: TAG_PHASE,
            bucket: self.round,
        };
        self.round += 1;
        all_reduce(self.group, values, ReduceOp::Max, tag)
    }
}

//! Exchanges small vectors of integers between the members (workers) of a group, outside training
//! steps. Gathering is built on a `Max` all-reduce: each member fills in its own part of the
//! vector, and leaves zeros elsewhere.

use std::fmt::Display;
use std::sync::Arc;

use convoy_collective::{
    Collective, CollectiveError, Failure, HostBuffer, OpTag, ReadyEvent, ReduceOp, SharedBuffer,
};
use convoy_common::ids::Rank;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The phase in these operations' tags, which tells them from other collective operations; see
/// `super::handover`.
const TAG_PHASE: u8 = 253;

/// Limits a gathered list. The longest, that of a checkpoint's slices, takes about 200 bytes per
/// worker.
const MAX_LIST_BYTES: usize = 4 << 20;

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
/// confused.
#[derive(Clone, Copy, Debug)]
pub(super) enum Topic {
    Folders,
    Clock,
    Checkpoint,
    Benchmark,
    Roles,
    ComputeBenchmark,
    StepTimes,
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
        Ok(self.all_gather_rows([value])?.into_flattened())
    }

    /// Like [`Self::all_gather`], for several values of each member.
    pub(super) fn all_gather_rows<const N: usize>(
        &mut self,
        row: [i64; N],
    ) -> Result<Vec<[i64; N]>, CollectiveError> {
        let mut rows = vec![[0; N]; self.group.world() as usize];
        rows[self.rank().0 as usize] = row;
        let values = self.all_reduce_max(rows.into_flattened())?;
        Ok(values.as_chunks().0.to_vec())
    }

    /// Returns the `items` of all members, in rank order. They are sent as JSON.
    pub(super) fn concatenate<T: Serialize + DeserializeOwned>(
        &mut self,
        items: &[T],
    ) -> Result<Vec<T>, CollectiveError> {
        let invalid = |cause: &dyn Display| {
            let reason = format!("cannot gather results from the workers: {cause}");
            CollectiveError::from(Failure::InvalidRing { reason })
        };
        let json = serde_json::to_vec(items).map_err(|error| invalid(&error))?;
        let lengths = self.all_gather(json.len() as i64)?;
        let sum = |lengths: &[i64]| {
            lengths
                .iter()
                .map(|length| *length as usize)
                .fold(0, usize::saturating_add)
        };
        let total = sum(&lengths);
        if total > MAX_LIST_BYTES {
            let cause = format!("{total} bytes exceed the limit of {MAX_LIST_BYTES}");
            return Err(invalid(&cause));
        }
        // Each member writes its JSON at its own offset, one byte per element, with zeros
        // elsewhere.
        let mut values = vec![0; sum(&lengths[..self.rank().0 as usize])];
        values.extend(json.into_iter().map(i64::from));
        values.resize(total, 0);
        let values = self.all_reduce_max(values)?;
        let json = Vec::from_iter(values.into_iter().map(|value| value as u8));
        let mut all = Vec::new();
        for list in serde_json::Deserializer::from_slice(&json).into_iter::<Vec<T>>() {
            all.extend(list.map_err(|error| invalid(&error))?);
        }
        Ok(all)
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

#[cfg(test)]
mod tests {
    use convoy_collective::InProcess;

    use super::*;

    #[test]
    fn lists_of_any_length_are_joined_in_rank_order() {
        let lists: [&[char]; 3] = [&['a', 'ä'], &[], &[']']];
        std::thread::scope(|scope| {
            for (group, list) in InProcess::group(3).into_iter().zip(lists) {
                scope.spawn(move || {
                    let joined = GroupExchange::new(Topic::Checkpoint, &group).concatenate(list);
                    assert_eq!(joined.unwrap(), lists.concat());
                });
            }
        });
    }
}

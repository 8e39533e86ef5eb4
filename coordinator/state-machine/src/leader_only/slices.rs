//! Collects workers' reports of checkpoint slices on the leader. A *slice* is the part of a
//! checkpoint that one rank writes. The reports are not replicated, so after a leader change the
//! checkpoint in progress is never committed, but the next one is.

use std::collections::BTreeMap;

use convoy_common::ids::{Rank, WorkerRef};

use crate::command::Command;
use crate::limits::MAX_CHECKPOINTS_IN_FLIGHT;
use crate::records::{CheckpointKey, SliceReport};

/// Slices of one job by checkpoint and rank.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SliceCollector {
    in_flight: BTreeMap<CheckpointKey, BTreeMap<Rank, SliceReport>>,
}

impl SliceCollector {
    /// Records a slice that `worker` wrote. Returns the commit command once all `members` slices
    /// are reported.
    ///
    /// Beyond [`MAX_CHECKPOINTS_IN_FLIGHT`] incomplete checkpoints, the oldest is dropped.
    pub fn on_written(
        &mut self,
        worker: &WorkerRef,
        key: CheckpointKey,
        report: SliceReport,
        members: usize,
    ) -> Option<Command> {
        let slices = self.in_flight.entry(key.clone()).or_default();
        slices.insert(report.slice.rank, report);
        if slices.len() >= members {
            let slices = self.in_flight.remove(&key)?.into_values().collect();
            return Some(Command::CommitCheckpoint {
                worker: worker.clone(),
                key,
                slices,
            });
        }
        while self.in_flight.len() > MAX_CHECKPOINTS_IN_FLIGHT {
            self.in_flight.pop_first();
        }
        None
    }

    /// The incomplete checkpoints, each with the number of slices reported.
    pub fn incomplete(&self) -> impl Iterator<Item = (&CheckpointKey, usize)> {
        self.in_flight
            .iter()
            .map(|(key, slices)| (key, slices.len()))
    }
}

//! Lifetime counts of job outcomes, stored separately because old jobs are dropped from the state.

use serde::{Deserialize, Serialize};

use super::JobPhase;

/// How many jobs have ended in each way. A job that is resumed and ends again is counted again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedJobCounts {
    pub finished: u64,
    pub failed: u64,
    pub cancelled: u64,
}

impl EndedJobCounts {
    /// Counts a job that entered `phase`.
    pub(crate) fn record(&mut self, phase: &JobPhase) {
        match phase {
            JobPhase::Waiting | JobPhase::Forming | JobPhase::Training => {}
            JobPhase::Finished { .. } => self.finished += 1,
            JobPhase::Failed { .. } => self.failed += 1,
            JobPhase::Cancelled { .. } => self.cancelled += 1,
        }
    }
}

//! Finds the worker to blame when a job's workers can't form a generation (a group that trains
//! together) although all of them are connected to the leader.

use std::collections::BTreeMap;

use convoy_common::ids::WorkerId;
use serde::{Deserialize, Serialize};

/// The consecutive failed attempts since the newest generation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspicion {
    /// The number of failed attempts.
    pub failed: u32,
    /// How often each worker was reported as unreachable by a peer.
    #[serde(rename = "accused")]
    pub suspected: BTreeMap<WorkerId, u32>,
}

impl Suspicion {
    /// Records a failed attempt in which these workers were unreachable.
    pub(crate) fn record_failure(&mut self, suspected: impl Iterator<Item = WorkerId>) {
        self.failed = self.failed.saturating_add(1);
        for worker in suspected {
            let count = self.suspected.entry(worker).or_default();
            *count = count.saturating_add(1);
        }
    }

    /// The present worker that was unreachable most often, with that count. The highest id wins a
    /// tie.
    #[must_use]
    pub fn top_suspect(&self, is_present: impl Fn(WorkerId) -> bool) -> Option<(WorkerId, u32)> {
        let present = self
            .suspected
            .iter()
            .filter(|(worker, _)| is_present(**worker));
        let by_count = present.map(|(worker, count)| (*count, *worker));
        by_count.max().map(|(count, worker)| (worker, count))
    }
}

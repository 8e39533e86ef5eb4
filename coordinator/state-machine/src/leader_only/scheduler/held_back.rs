//! Holds back the queued jobs of users whose interrupted jobs store too much.
//!
//! A job's results grow while it runs, after the limits on stored bytes have admitted it. They
//! leave those limits when the job ends, but not when it is paused or preempted. So without this
//! rule, a long queue of jobs that are interrupted one after another could grow the state without
//! bound.

use std::collections::BTreeMap;

use convoy_common::ids::UserName;

use crate::cluster::Cluster;
use crate::job::Job;

/// For each owner above their share, the number of their largest interrupted job. No other job of
/// theirs gets slots before that one, so the same few jobs grow until they end.
#[derive(Clone, Debug, Default)]
pub(super) struct HeldBack(BTreeMap<Option<UserName>, u64>);

impl HeldBack {
    pub(super) fn new(cluster: &Cluster) -> Self {
        let above_share = Vec::from_iter(cluster.owners_above_share());
        // Usually there is none, and a long queue need not be read.
        if above_share.is_empty() {
            return Self::default();
        }
        let mut interrupted = Vec::from_iter(cluster.open_jobs().filter(|job| {
            let has_run = !job.workers.is_empty();
            let is_stopped = job.paused.is_some() || job.is_queued();
            has_run && is_stopped && above_share.contains(&job.owner_name())
        }));
        interrupted.sort_by_key(|job| job.stored_bytes);
        let mut largest = BTreeMap::new();
        for job in interrupted {
            largest.insert(job.owner_name().cloned(), job.number);
        }
        Self(largest)
    }

    pub(super) fn contains(&self, job: &Job) -> bool {
        if self.0.is_empty() || !job.is_queued() {
            return false;
        }
        let largest = self.0.get(&job.owner_name().cloned());
        largest.is_some_and(|number| *number != job.number)
    }
}

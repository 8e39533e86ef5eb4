//! Holds back the queued jobs of users whose paused jobs store too much.
//!
//! A job's results grow while it runs, after the limits on stored bytes have admitted it. They
//! leave those limits when the job ends, but not when it is paused. So without this rule, a long
//! queue of jobs that are paused one after another could grow the state without bound.

use std::collections::BTreeSet;

use convoy_common::ids::UserName;

use crate::cluster::Cluster;
use crate::job::Job;

/// The owners whose queued jobs get no slots.
#[derive(Clone, Debug, Default)]
pub(super) struct HeldBack(BTreeSet<Option<UserName>>);

impl HeldBack {
    pub(super) fn new(cluster: &Cluster) -> Self {
        let above_share = BTreeSet::from_iter(cluster.owners_above_share());
        // Usually there is none, and a long queue need not be read.
        if above_share.is_empty() {
            return Self::default();
        }
        let paused = cluster.open_jobs().filter(|job| job.paused.is_some());
        let owners = paused.map(Job::owner_name);
        let held_back = owners.filter(|owner| above_share.contains(owner));
        Self(held_back.map(|owner| owner.cloned()).collect())
    }

    pub(super) fn contains(&self, job: &Job) -> bool {
        let mut owners = self.0.iter();
        owners.any(|owner| owner.as_ref() == job.owner_name()) && job.is_queued()
    }
}

//! What each user holds and waits for.

use std::collections::BTreeMap;

use convoy_common::ids::UserName;

use super::pools::length;
use crate::cluster::Cluster;

/// Of one user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Slots that are guaranteed; 0 without a quota.
    pub quota: u32,
    /// Slots that their workers hold.
    pub slots: u32,
    /// Jobs that were given slots.
    pub running_jobs: u32,
    /// Jobs in the queue.
    pub queued_jobs: u32,
    /// Slots that those need to start.
    pub queued_slots: u32,
}

/// Of the users with an open job or a quota; jobs without an owner stand under `None`.
#[must_use]
pub fn usage(cluster: &Cluster) -> BTreeMap<Option<&UserName>, Usage> {
    let quotas = cluster.quotas().map(|(name, quota)| {
        (
            Some(name),
            Usage {
                quota,
                ..Usage::default()
            },
        )
    });
    let mut users: BTreeMap<_, _> = quotas.collect();
    for job in cluster.open_jobs() {
        let user = users.entry(job.owner_name()).or_default();
        let width = job.spec.slots_per_worker();
        user.slots += width
            * length(
                job.workers
                    .values()
                    .filter(|worker| worker.is_live())
                    .count(),
            );
        if job.is_queued() {
            user.queued_jobs += 1;
            user.queued_slots = user
                .queued_slots
                .saturating_add(job.worker_range().min_workers() * width);
        } else if job.paused.is_none() {
            user.running_jobs += 1;
        }
    }
    users
}

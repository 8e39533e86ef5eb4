//! Sums up each user's quota, occupied slots and queued demand.

use std::collections::BTreeMap;

use convoy_common::ids::UserName;

use crate::cluster::Cluster;
use crate::text::saturating_u32;

/// One user's usage of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Slots that are guaranteed; 0 without a quota.
    pub quota: u32,
    /// Slots held by the user's live workers.
    pub slots: u32,
    /// Jobs that were given slots.
    pub running_jobs: u32,
    /// Jobs in the queue.
    pub queued_jobs: u32,
    /// Slots that the queued jobs need to start.
    pub queued_slots: u32,
}

/// The usage of every user with an open job or a quota. Jobs without an owner are listed under
/// `None`.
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
        let slots_per_worker = job.spec.slots_per_worker();
        user.slots += slots_per_worker * saturating_u32(job.live_entries().count());
        if job.is_queued() {
            user.queued_jobs += 1;
            user.queued_slots = user
                .queued_slots
                .saturating_add(job.worker_range().min_workers() * slots_per_worker);
        } else if job.paused.is_none() {
            user.running_jobs += 1;
        }
    }
    users
}

//! Keeps the slots that a user actually holds within their *cap* (slot limit), while jobs grow and
//! shrink towards the sizes that the scheduler granted them. A *claim* is one job's demand and
//! grant.

use std::collections::BTreeMap;

use convoy_common::ids::UserName;
use convoy_common::job_kind::JobKind;

use super::{Claim, CommandBuilder};
use crate::cluster::Cluster;
use crate::job::AssignedWorker;
use crate::text::saturating_u32;

/// The slots held by each user who has a cap. This includes the slots of workers that are leaving,
/// and of lost workers that will be replaced.
pub(super) fn held_by_capped_users(cluster: &Cluster) -> BTreeMap<Option<UserName>, u32> {
    let mut held = BTreeMap::new();
    for job in cluster.started_jobs() {
        if cluster.limits(job.owner_name()).slot_cap().is_none() {
            continue;
        }
        let replaces_workers = match job.kind() {
            JobKind::Training => job.paused.is_none(),
            JobKind::Command(_) => job.has_restarts_left(),
        };
        let is_replaced = |worker: &AssignedWorker| replaces_workers && worker.released.is_none();
        let workers = job
            .workers
            .values()
            .filter(|worker| worker.is_live() || is_replaced(worker));
        let slots = saturating_u32(workers.count()) * job.spec.slots_per_worker();
        *held.entry(job.owner_name().cloned()).or_default() += slots;
    }
    held
}

impl CommandBuilder<'_, '_> {
    /// Whether the user's cap allows `count` more workers now. If so, they are counted.
    pub(super) fn count_against_cap(&mut self, claim: &Claim<'_>, count: u32) -> bool {
        let Some(cap) = claim.slot_cap else {
            return true;
        };
        let held = self
            .held_by_user
            .entry(claim.job.owner_name().cloned())
            .or_default();
        let total = *held + count * claim.slots_per_worker;
        if total > cap {
            return false;
        }
        *held = total;
        true
    }

    /// Whether the job must give up the slots beyond its grant now, even if they then stay idle. It
    /// must if its owner is over the cap, or needs the room for another job in `gaining`.
    pub(super) fn must_yield_to_cap(
        &self,
        claim: &Claim<'_>,
        cap: u32,
        gaining: &[&Claim<'_>],
    ) -> bool {
        let held = self.held_by_user.get(&claim.job.owner_name().cloned());
        let is_over_cap = held.is_some_and(|held| *held > cap);
        let mut own_jobs = gaining
            .iter()
            .filter(|other| other.owner == claim.owner && other.number != claim.number);
        is_over_cap
            // A job of higher priority gets the room at once. For the others, the rules of an
            // ordinary shrink apply, such as the cooldown.
            || own_jobs.any(|other| other.priority > claim.priority || self.may_shrink(claim))
    }
}

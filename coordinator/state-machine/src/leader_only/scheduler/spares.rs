//! Shares out the slots that are left once every job is served. They go first to lost workers that
//! found no free slot, then to *successors* (workers that take over from slow ones), then to
//! running *spares* (standby workers), and last to new spares. So a spare gives way to any job that
//! would train faster, and never to another spare.

use std::collections::BTreeMap;

use super::SchedulerContext;
use super::claims::{Claim, ends_soon, workers_by_need};
use super::fit::NodeFilter;
use super::pools::Pools;
use super::replacements::replacement_slot_count;
use super::shares::Shares;
use super::ungranted::{Cost, Entitlement, UngrantedSlots};
use crate::cluster::Cluster;
use crate::job::{Job, JobPhase};
use crate::text::saturating_u32;

pub(super) fn allocate(
    claims: &mut [Claim<'_>],
    Shares { order, ungranted }: &mut Shares,
    pools: &Pools<'_>,
    context: SchedulerContext<'_>,
) {
    let trains = |claim: &Claim<'_>| {
        !claim.is_queued && claim.target() > 0 && claim.job.phase == JobPhase::Training
    };
    // Skip jobs whose owner has a slot limit, because the leftover slots could exceed it.
    let is_eligible = |claim: &Claim<'_>| trains(claim) && claim.slot_cap.is_none();
    let training = Vec::from_iter(order.iter().filter(|index| is_eligible(&claims[**index])));
    for index in &training {
        grant_to_lost_workers(&mut claims[**index], ungranted, pools);
    }
    // Every job first keeps up to `kept` extra workers in slots that it already holds. Then each
    // gets new slots that cost at most `max_cost`, until it has `wanted` extra workers.
    let mut grant = |kept: fn(&Job) -> u32, wanted: fn(&Job) -> u32, max_cost| {
        for index in &training {
            let claim = &mut claims[**index];
            let missing = kept(claim.job).saturating_sub(claim.granted_spares);
            claim.granted_spares += ungranted.grant_some_held(claim, missing);
        }
        for index in &training {
            let claim = &mut claims[**index];
            let missing = wanted(claim.job).saturating_sub(claim.granted_spares);
            if missing > 0 && !ends_soon(claim.job, context) {
                claim.granted_spares += ungranted.grant_some(claim, missing, max_cost, pools);
            }
        }
    };
    // A successor may take the slot of another job's spare. A new spare gets only an idle slot.
    grant(successors, successors, Cost::Spare);
    grant(kept_spares, Job::wanted_spares, Cost::Idle);
}

/// How many successors of slow workers could get a slot, either a free one or one that another job
/// uses for a spare.
#[must_use]
pub fn successor_slot_count(cluster: &Cluster, job: &Job) -> usize {
    if cluster.limits(job.owner_name()).slot_cap().is_some() {
        return 0;
    }
    let filter = NodeFilter::new(cluster, job);
    let mut slots_by_node = BTreeMap::<_, u32>::new();
    for other in cluster.started_jobs() {
        let needed = other.active_size() + successors(other);
        if other.id == job.id || other.phase != JobPhase::Training || other.size() <= needed {
            continue;
        }
        // The list begins with the workers that the job needs most, so the rest are its spares.
        for (_, spare) in &workers_by_need(cluster, other)[needed as usize..] {
            if spare.is_live() && filter.accepts(&spare.node) {
                *slots_by_node.entry(spare.node.clone()).or_default() +=
                    other.spec.slots_per_worker();
            }
        }
    }
    let workers = slots_by_node
        .values()
        .map(|slots| slots / job.spec.slots_per_worker());
    replacement_slot_count(cluster, job) + workers.sum::<u32>() as usize
}

fn successors(job: &Job) -> u32 {
    saturating_u32(job.slow_workers().count())
}

/// How many of its running spares the job may keep. A job that fell below its requested size keeps
/// one even if its spec asks for none, since losing another worker would slow it down again.
fn kept_spares(job: &Job) -> u32 {
    let has_fallen = job.size() < job.worker_range().min_workers();
    job.wanted_spares().max(has_fallen.into())
}

/// Grants leftover slots to a job that holds too few for its active workers, as far as they shorten
/// its step.
fn grant_to_lost_workers(claim: &mut Claim<'_>, ungranted: &mut UngrantedSlots, pools: &Pools<'_>) {
    let active_size = claim.job.active_size();
    if claim.held_total() + claim.outside_pools >= active_size {
        return;
    }
    // `set_running_demand` has lowered `max` to what the job holds, which would forbid all growth.
    claim.max = active_size;
    while let Some(count) = claim.growth() {
        if !ungranted.grant(claim, count, Entitlement::LEFTOVERS, pools) {
            break;
        }
    }
}

//! Assigns slots to jobs. [`schedule`] is a pure function from the state to a [`Plan`].
//!
//! Every pass allocates all slots from scratch, to running and waiting jobs alike ([`shares`]). The
//! plan is the difference from what jobs hold now ([`changes`]). Backfilling, preemption and
//! reclaiming borrowed slots all follow from this one allocation order.
//!
//! **Invariant:** `apply` checks slots and sizes, never the order, so the policy may change without
//! a cluster version.

mod advice;
mod backfill;
mod changes;
mod claims;
mod fit;
mod forecast;
mod held_back;
mod pools;
mod reasons;
mod replacements;
mod reserved;
mod restore_nodes;
mod shares;
mod spares;
mod ungranted;
mod usage;

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{JobId, NodeId};
use convoy_common::inputs::Digest;

use crate::cluster::Cluster;
use crate::command::Command;
use crate::job::Job;
use held_back::HeldBack;
use reserved::Reservations;

pub use fit::fits_without;
pub(crate) use fit::{NodeFilter, awaited_withheld_slots, free_slots};
pub use reasons::WaitReason;
pub use replacements::replacement_slot_count;
pub use restore_nodes::{blocked_restore_nodes, is_state_unreachable, worker_to_relocate};
pub use spares::successor_slot_count;
pub use usage::{Usage, usage};

/// The scheduler's inputs that are not part of the replicated state.
#[derive(Clone, Copy, Debug)]
pub struct SchedulerContext<'a> {
    /// The leader's clock.
    pub now_unix_ms: u64,
    /// The minimum time between two resizes of a job, unless a more urgent job needs its slots.
    pub resize_ms: u64,
    /// For each input (such as a dataset), the nodes that have a copy of it.
    pub holders: &'a BTreeMap<Digest, BTreeSet<NodeId>>,
}

/// The target size of each job, and the next commands towards it.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// At most one command per job. Any subset can be applied, in any order.
    pub commands: Vec<Command>,
    /// One per open job that is neither paused nor held back, ordered by job number.
    jobs: Vec<JobPlan>,
    /// The first waiting job for each placement constraint.
    queue_heads: Vec<Option<JobId>>,
    reserved: Reservations,
    held_back: HeldBack,
}

/// The part of a plan about one job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobPlan {
    number: u64,
    /// The index of the job's placement constraint in `Plan::queue_heads`.
    constraint: usize,
    /// The target number of workers and spares; 0 while the job has to wait.
    pub target: u32,
    /// The queue position, from 1. `None` unless the job waits for slots that it can get.
    pub position: Option<u32>,
    /// Set for a queued job if the jobs ahead of it have measured rates.
    pub expected_start_unix_ms: Option<u64>,
    /// Whether the job needs more slots than its eligible nodes have, or its owner's cap allows.
    pub never_fits: bool,
    /// The limit on the owner's slots, if that limit has denied the job any slots.
    reached_cap: Option<u32>,
}

/// Allocates the cluster's slots to its jobs.
#[must_use]
pub fn schedule(cluster: &Cluster, context: SchedulerContext<'_>) -> Plan {
    if cluster.open_jobs().next().is_none() {
        return Plan::default();
    }
    let reservations = Reservations::new(cluster);
    let held_back = HeldBack::new(cluster);
    let (mut claims, pools) = claims::collect(cluster, &reservations, &held_back, context);
    let mut shares = shares::allocate(cluster, &mut claims, &pools, context);
    spares::allocate(&mut claims, &mut shares, &pools, context);
    // `plans` is parallel to `claims`, and `shares.order` holds indexes into both.
    let mut plans = Vec::from_iter(claims.iter().map(|claim| JobPlan {
        number: claim.number,
        constraint: claim.constraint,
        target: claim.target(),
        position: None,
        expected_start_unix_ms: None,
        reached_cap: claim.slot_cap.filter(|_| claim.is_capped),
        // For a queued job, `needed` is 0 if its eligible nodes could never hold it.
        never_fits: claim.is_queued
            && (claim.needed == 0 || claim.exceeds_cap())
            && !claim.job.has_leaving_workers(),
    }));
    // Go through the queued jobs in allocation order, to give each its position and start time.
    let mut queue_heads = vec![None; pools.constraint_count()];
    let unused = shares.ungranted.unused();
    let mut forecast = forecast::Forecast::new(&claims, &unused, context.now_unix_ms);
    let queue = shares
        .order
        .iter()
        .filter(|index| claims[**index].is_queued);
    for (position, &index) in (1..).zip(queue) {
        let (claim, plan) = (&claims[index], &mut plans[index]);
        plan.position = Some(position);
        plan.expected_start_unix_ms = forecast.estimate_start(claim, &pools);
        queue_heads[claim.constraint].get_or_insert_with(|| claim.job.id.clone());
    }
    Plan {
        commands: changes::commands(cluster, &claims, &shares.order, pools, context),
        jobs: plans,
        queue_heads,
        reserved: reservations,
        held_back,
    }
}

impl Plan {
    /// None for a job that is over, paused or held back, or newer than the plan.
    #[must_use]
    pub fn job(&self, job: &Job) -> Option<JobPlan> {
        if job.phase.is_over() || job.paused.is_some() {
            return None;
        }
        let index = self
            .jobs
            .binary_search_by_key(&job.number, |plan| plan.number);
        Some(self.jobs[index.ok()?])
    }

    fn has_command_for(&self, job: &Job) -> bool {
        self.commands
            .iter()
            .any(|command| command.job() == Some(&job.id))
    }

    /// Like [`JobPlan::never_fits`], but also works for a job that is newer than the plan.
    #[must_use]
    pub fn never_fits(&self, cluster: &Cluster, job: &Job) -> bool {
        let recompute =
            || !NodeFilter::new(cluster, job).has_capacity(job.worker_range().min_workers());
        job.is_queued() && self.job(job).map_or_else(recompute, |plan| plan.never_fits)
    }
}

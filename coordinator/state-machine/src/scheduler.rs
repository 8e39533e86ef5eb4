//! Which job gets which slots: [`schedule`], a pure function from the state to a [`Plan`].
//!
//! Each time, all slots are shared out anew among running and waiting jobs alike ([`shares`]). The
//! plan is the difference between that and what jobs hold ([`changes`]). Backfilling, preemption
//! and the return of lent slots all follow from this one order.
//!
//! **Invariant:** `apply` checks slots and sizes, never the order, so the policy may change without
//! a cluster version.

mod changes;
mod claims;
mod fit;
mod forecast;
mod homes;
mod pools;
mod reasons;
mod replacements;
mod reserved;
mod shares;
mod spare;
mod usage;

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{JobId, NodeId};
use convoy_common::inputs::Digest;

use crate::cluster::Cluster;
use crate::command::Command;
use crate::job::Job;
use reserved::Reserved;

pub use fit::fits_without;
pub(crate) use fit::{Fit, free_slots};
pub use homes::{homecomer, is_out_of_reach, missing_homes};
pub use reasons::WaitReason;
pub(crate) use replacements::has_room;
pub use usage::{Usage, usage};

/// What the scheduler takes from outside the state.
#[derive(Clone, Copy, Debug)]
pub struct Conditions<'a> {
    /// The leader's clock.
    pub now_unix_ms: u64,
    /// The least time between two changes of a job's size, unless a more urgent job needs its
    /// slots.
    pub resize_ms: u64,
    /// The nodes that hold each input.
    pub holders: &'a BTreeMap<Digest, BTreeSet<NodeId>>,
}

/// What each job should have, and the next steps towards that.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// At most one for each job. They fit together, in any order and with any of them left out.
    pub commands: Vec<Command>,
    /// Of the open jobs that no user has paused, by job number.
    jobs: Vec<JobPlan>,
    /// For each group of jobs with the same needs, the first that waits.
    heads: Vec<Option<JobId>>,
    reserved: Reserved,
}

/// What a plan says about one job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobPlan {
    number: u64,
    constraint: usize,
    /// The workers that it should have; 0 while it has to wait.
    pub target: u32,
    /// From 1; none unless it waits for slots that it can get.
    pub position: Option<u32>,
    /// Of a job in the queue, if the jobs before it have measured rates.
    pub expected_start_unix_ms: Option<u64>,
    /// It waits for more slots than the nodes have that it may use.
    pub never_fits: bool,
}

/// Shares the slots of the cluster out among its jobs.
#[must_use]
pub fn schedule(cluster: &Cluster, conditions: Conditions<'_>) -> Plan {
    if cluster.open_jobs().next().is_none() {
        return Plan::default();
    }
    let reserved = Reserved::new(cluster);
    let (mut claims, pools) = claims::collect(cluster, &reserved, conditions);
    let shares = shares::share_out(cluster, &mut claims, &pools, conditions);
    let mut plans = Vec::from_iter(claims.iter().map(|claim| JobPlan {
        number: claim.number,
        constraint: claim.constraint,
        target: claim.target(),
        position: None,
        expected_start_unix_ms: None,
        never_fits: claim.is_queued && claim.needed == 0 && !claim.job.has_leaving_workers(),
    }));
    let mut heads = vec![None; pools.constraints()];
    let mut forecast = forecast::Forecast::new(&claims, &shares.unused, conditions.now_unix_ms);
    let queue = shares
        .order
        .iter()
        .filter(|index| claims[**index].is_queued);
    for (position, &index) in (1..).zip(queue) {
        let (claim, plan) = (&claims[index], &mut plans[index]);
        plan.position = Some(position);
        plan.expected_start_unix_ms = forecast.start(claim, &pools);
        heads[claim.constraint].get_or_insert_with(|| claim.job.id.clone());
    }
    Plan {
        commands: changes::commands(cluster, &claims, &shares.order, pools, conditions),
        jobs: plans,
        heads,
        reserved,
    }
}

impl Plan {
    /// None for a job that is over or paused, or newer than the plan.
    #[must_use]
    pub fn job(&self, job: &Job) -> Option<JobPlan> {
        let index = self
            .jobs
            .binary_search_by_key(&job.number, |plan| plan.number);
        Some(self.jobs[index.ok()?]).filter(|_| !job.phase.is_over() && job.paused.is_none())
    }

    /// See [`JobPlan::never_fits`]; also for a job that is newer than the plan.
    #[must_use]
    pub fn never_fits(&self, cluster: &Cluster, job: &Job) -> bool {
        let afresh = || !Fit::new(cluster, job).has_capacity(job.worker_range().min_workers());
        job.is_queued() && self.job(job).map_or_else(afresh, |plan| plan.never_fits)
    }
}

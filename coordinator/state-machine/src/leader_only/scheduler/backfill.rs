//! Keeps jobs that can't be preempted (some jobs that run an arbitrary command) from delaying the
//! jobs ahead of them in the queue.
//!
//! A preemptible job may use the slots that a larger job waits for, since it gives them back. Any
//! other job may use them only if its time limit ends before the larger job could start.
//!
//! A *claim* is one job's demand for slots, and a *pool* is a set of interchangeable nodes.

use std::collections::{BTreeMap, BTreeSet};

use super::claims::Claim;
use super::forecast::Forecast;
use super::pools::Pools;
use super::ungranted::UngrantedSlots;

pub(super) struct Backfill {
    /// Whether any queued job is subject to this rule.
    is_needed: bool,
    /// The placement constraints whose first waiting job is known.
    constraints: BTreeSet<usize>,
    /// The job shapes that were already checked. One forecast per shape is enough, however long the
    /// queue is.
    checked_shapes: BTreeSet<Shape>,
    /// For each pool that a job waits for, when that job could start; `u64::MAX` if unknown.
    deadlines_unix_ms: BTreeMap<usize, u64>,
    now_unix_ms: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    constraint: usize,
    workers: u32,
    slots_per_worker: u32,
}

impl Backfill {
    pub(super) fn new(claims: &[Claim<'_>], now_unix_ms: u64) -> Self {
        Self {
            is_needed: claims
                .iter()
                .any(|claim| claim.is_queued && !claim.is_preemptible),
            constraints: BTreeSet::new(),
            checked_shapes: BTreeSet::new(),
            deadlines_unix_ms: BTreeMap::new(),
            now_unix_ms,
        }
    }

    /// Records that the queued claim `waiting` has found too few slots, so that later jobs don't
    /// delay it.
    pub(super) fn add_waiting(
        &mut self,
        waiting: &Claim<'_>,
        claims: &[Claim<'_>],
        ungranted: &UngrantedSlots,
        pools: &Pools<'_>,
    ) {
        // Only the first waiting job of each placement constraint is protected.
        if !self.is_needed || self.constraints.contains(&waiting.constraint) {
            return;
        }
        let shape = Shape {
            constraint: waiting.constraint,
            workers: waiting.needed,
            slots_per_worker: waiting.slots_per_worker,
        };
        if !self.checked_shapes.insert(shape) {
            return;
        }
        let forecast = Forecast::new(claims, &ungranted.unused(), self.now_unix_ms);
        let start = forecast.earliest_start(waiting, pools).unwrap_or(u64::MAX);
        if start <= self.now_unix_ms {
            // The job has enough slots, and only waits for an earlier claim.
            return;
        }
        self.constraints.insert(waiting.constraint);
        // Each pool that the job may use gets the earliest start of any job that waits for it.
        for pool in pools.allowed(waiting.constraint).iter().flatten() {
            let deadline = self.deadlines_unix_ms.entry(*pool).or_insert(start);
            *deadline = start.min(*deadline);
        }
    }

    /// The pools in which a queued claim would delay an earlier one.
    pub(super) fn closed_pools(&self, claim: &Claim<'_>) -> Vec<usize> {
        if claim.is_preemptible {
            return Vec::new();
        }
        // A job without a time limit has no known `end`, so it misses every deadline.
        let time_ms = claim.job.time_to_limit_ms(self.now_unix_ms);
        let end = time_ms.map(|time_ms| self.now_unix_ms.saturating_add(time_ms));
        let deadlines = self.deadlines_unix_ms.iter();
        let missed = deadlines.filter(|(_, deadline)| end.is_none_or(|end| end > **deadline));
        missed.map(|(pool, _)| *pool).collect()
    }
}

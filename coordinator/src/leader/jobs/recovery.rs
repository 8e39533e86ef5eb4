//! Keeps a job training when workers are lost: decides on evictions, replacements, and when to form
//! the next generation (a fixed set of workers, its *members*, that train together).
//!
//! - When the ring (the connections between the members) breaks, all responsive workers are stopped
//!   at once. A silent worker must first reconnect or be evicted, since it may hold the training
//!   state.
//! - If no worker holds the state, `RestoreFrom` rolls back to the newest readable checkpoint
//!   ([`super::restores`]).
//! - A responsive worker may be stuck, and is then evicted ([`super::hangs`]).
//! - Attempts to form a generation that fail although all workers respond are counted in the state,
//!   along with the workers that others couldn't reach. After three failures, the worker that was
//!   unreachable most often is evicted.
//! - Before the first generation, a lost worker usually indicates a bad spec, and other nodes are
//!   tried ([`super::startup`]).

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Incarnation, NodeId, WorkerId, WorkerRef};
use convoy_state_machine::Command;
use convoy_state_machine::cause::Cause;
use convoy_state_machine::job::Job;
use convoy_state_machine::membership::FormationAttempt;
use convoy_state_machine::node::NodeState;
use convoy_state_machine::scheduler::is_state_unreachable;
use convoy_state_machine::starts::startup_failure;
use convoy_state_machine::time::{MonotonicTime, Seconds};
use convoy_state_machine::worker_set::{WorkerSet, limit_failure};

use super::changed_code;
use super::comparisons::exclude_incompatible;
use super::evictions::{evict_suspect, relocate_to_checkpoint};
use super::poison::poison_failure;
use super::restores::release_slots;
use super::{JobContext, LiveJob};
use crate::config::ms;

/// The backoff after a failed attempt. It doubles with each further failure.
const RETRY_MS: u64 = 20;
const MAX_RETRY_MS: u64 = 2_000;
/// The backoff before restarting a worker that exited before becoming a member. It doubles each
/// time.
const RESTART_MS: u64 = 500;
const MAX_RESTART_MS: u64 = 30_000;

/// The leader's volatile state about the recovery of one job.
#[derive(Debug, Default)]
pub(super) struct Recovery {
    /// Why the newest generation's collective is broken, if it is.
    broken: Option<String>,
    /// When some workers first became ready while others were still loading the job.
    gathering_since: Option<MonotonicTime>,
    /// No attempt starts before this time.
    retry_at: MonotonicTime,
    /// The workers that reported a fatal error.
    failed_workers: BTreeSet<WorkerRef>,
    /// Each worker's newest incarnation.
    incarnations: BTreeMap<WorkerId, IncarnationStatus>,
    /// The nodes on which a worker failed before becoming a member.
    tried_nodes: BTreeSet<NodeId>,
}

/// A worker's incarnation (its current process), as this leader last observed it.
#[derive(Clone, Copy, Debug)]
struct IncarnationStatus {
    incarnation: Incarnation,
    /// False once the worker has exited or been evicted.
    is_live: bool,
    /// When the fields above last changed, or when a live worker was last present, that is,
    /// connected and done loading the job.
    since: MonotonicTime,
}

impl Recovery {
    /// Call when a generation is formed or the job rolls back.
    pub(super) fn on_formed(&mut self) {
        self.broken = None;
        self.gathering_since = None;
        self.failed_workers.clear();
    }

    /// Records that the newest generation, or the one that its members are switching to, can't
    /// continue.
    pub(super) fn mark_broken(&mut self, reason: String) {
        self.broken.get_or_insert(reason);
    }

    /// Why the collective of the newest generation is broken, if it is.
    pub(super) fn broken(&self) -> Option<&str> {
        self.broken.as_deref()
    }

    /// Delays the next attempt with exponential backoff.
    pub(super) fn on_attempt_failed(&mut self, cx: &JobContext<'_>) {
        let suspicion = cx.job.suspicion.as_ref();
        let failed = suspicion
            .map_or(0, |suspicion| suspicion.failed)
            .saturating_add(1);
        self.retry_at = cx.now.plus_ms(backoff_ms(RETRY_MS, failed, MAX_RETRY_MS));
    }

    /// Records a worker's fatal error. Returns whether all members have now reported one.
    pub(super) fn record_worker_failure(&mut self, job: &Job, worker: &WorkerRef) -> bool {
        self.failed_workers.insert(worker.clone());
        let members = job
            .newest_generation()
            .map_or(0, |newest| newest.members.len());
        // The first condition is a cheap filter: there are members, and no more of them than failed
        // workers.
        (1..=self.failed_workers.len()).contains(&members)
            && job
                .members()
                .all(|member| self.failed_workers.contains(&member.worker))
    }

    /// Adds the nodes on which workers failed to start, and removes those that have a live member.
    pub(super) fn update_tried_nodes(&mut self, job: &Job) {
        for (id, assigned) in &job.workers {
            if !assigned.is_live() && job.failed_starts_after(*id) > 0 {
                self.tried_nodes.insert(assigned.node.clone());
            }
        }
        for member in job.members() {
            if let Some(assigned) = job.workers.get(&member.worker.worker)
                && assigned.is_live()
            {
                self.tried_nodes.remove(&assigned.node);
            }
        }
    }

    /// Whether a lost worker has been gone for `duration_ms`.
    pub(super) fn is_gone_for(
        &self,
        worker: WorkerId,
        duration_ms: u64,
        now: MonotonicTime,
    ) -> bool {
        let observed = self.incarnations.get(&worker);
        observed.is_some_and(|observed| now.ms_since(observed.since) >= duration_ms)
    }

    pub(super) fn was_tried(&self, node: &NodeId) -> bool {
        self.tried_nodes.contains(node)
    }

    /// Updates when each worker last changed or was present. Timeouts and backoffs count from then.
    fn update_incarnations(&mut self, cx: &JobContext<'_>) {
        let job = cx.job;
        self.update_tried_nodes(job);
        for (worker, assigned) in &job.workers {
            let (incarnation, is_live) = (assigned.incarnation, assigned.is_live());
            let previous = self.incarnations.get(worker);
            let is_same = previous.is_some_and(|previous| {
                (previous.incarnation, previous.is_live) == (incarnation, is_live)
            });
            let worker_ref = job.worker_ref(*worker);
            let is_present =
                is_live && worker_ref.is_some_and(|worker_ref| cx.sessions.is_present(&worker_ref));
            if !is_same || is_present {
                let observed = IncarnationStatus {
                    incarnation,
                    is_live,
                    since: cx.now,
                };
                self.incarnations.insert(*worker, observed);
            }
        }
    }

    /// Evicts the workers that no heartbeat timeout covers: those that never connected, and those
    /// on a lost node.
    fn evict_absent(&self, cx: &JobContext<'_>) -> Vec<Command> {
        let heartbeat_timeout_ms = ms(cx.timings.heartbeat_timeout);
        let attach_timeout_ms = ms(cx.timings.attach_timeout);
        let evictions = cx.job.live_workers().filter_map(|worker| {
            if cx.sessions.is_present(&worker) {
                return None;
            }
            let assigned = cx.job.workers.get(&worker.worker)?;
            let node = cx.cluster.node(&assigned.node);
            let observed = self.incarnations.get(&worker.worker)?;
            // `waited_ms` is how long the worker has been absent. `stalled_ms` is shorter if its
            // node has since made progress in staging or loading the job.
            let waited_ms = cx.now.ms_since(observed.since);
            let stalled_ms = cx.stalled_ms(&assigned.node, observed.since);
            let status = cx.inputs.status_on(&cx.job.id, &assigned.node);
            let reason = match node.map(|node| &node.state) {
                // Wait first: if only the agent is silent, the worker will connect soon.
                Some(NodeState::Lost { reason })
                    if waited_ms >= heartbeat_timeout_ms
                        && cx.sessions.worker(&worker).is_none() =>
                {
                    format!("node {} was lost: {reason}", assigned.node)
                }
                // In all other cases, the worker is evicted only once its start has stalled.
                Some(NodeState::Lost { .. } | NodeState::Alive) | None
                    if stalled_ms < attach_timeout_ms =>
                {
                    return None;
                }
                Some(NodeState::Lost { .. } | NodeState::Alive) | None => format!(
                    "it timed out while starting, with no progress for {} (attach_ms){}",
                    Seconds { ms: stalled_ms },
                    status.map_or_else(String::new, |status| format!("; its agent is {status}"))
                ),
            };
            Some(Command::EvictWorker { worker, reason })
        });
        evictions.collect()
    }
}

impl LiveJob {
    /// Makes the next decision for a job that survives the loss of workers.
    pub(super) fn decide_recovery(&mut self, cx: &mut JobContext<'_>) {
        let worker_set = WorkerSet::new(cx.job, |worker| cx.sessions.is_present(worker));
        self.drop_infeasible_attempt(cx);
        self.recovery.update_incarnations(cx);
        if self.propose_pending_rollback(cx) {
            return;
        }
        // In order of priority: only the first decision that applies is proposed.
        let absent = self.recovery.evict_absent(cx);
        let mut commands = self.with_stacks(cx, absent);
        if commands.is_empty() {
            commands.extend(release_slots(cx.job).or_else(|| self.hardware.due_move(cx)));
        }
        if commands.is_empty() {
            commands = exclude_incompatible(cx);
        }
        if commands.is_empty() {
            commands.extend(changed_code::decide(cx));
        }
        if commands.is_empty() {
            let decision = self
                .evict_overdue(cx)
                .or_else(|| self.evict_in_first_batch(cx))
                .or_else(|| self.ending.evict_unfinished(cx))
                .or_else(|| evict_suspect(cx.job))
                .or_else(|| relocate_to_checkpoint(cx));
            commands.extend(decision);
        }
        if commands.is_empty() {
            commands = self.evict_hung(cx);
        }
        if self.last_save.is_running() || cx.proposals.is_deciding(&cx.job.id) {
            return;
        }
        if commands.is_empty() {
            commands.extend(self.switch.check_plan(cx));
        }
        if commands.is_empty() && self.attempts.current().is_none() {
            commands = self.switch.evict_leavers(cx);
        }
        // Record the progress first, because the commands may evict the worker that reported it.
        if !commands.is_empty() {
            self.progress.record_now(cx);
            for command in commands {
                cx.propose_decision(command);
            }
            return;
        }
        if self.should_start_attempt(cx, &worker_set) {
            return self.start_attempt(cx, &worker_set.present);
        }
        if let Some(command) = self.release_unneeded(cx, &worker_set) {
            return cx.propose_decision(command);
        }
        self.plan_switch(cx, &worker_set);
        if let Some(command) = self.replace_lost(cx) {
            cx.propose_decision(command);
        }
    }

    /// Drops the current attempt if one of its workers is gone, since it can no longer succeed.
    fn drop_infeasible_attempt(&mut self, cx: &mut JobContext<'_>) {
        let current = self.attempts.current().into_iter();
        let mut candidates = current.flat_map(FormationAttempt::candidates);
        let is_present =
            |worker: &WorkerRef| cx.job.is_live(worker) && cx.sessions.is_present(worker);
        if candidates.any(|worker| !is_present(worker)) {
            drop(candidates);
            self.attempts.drop_current();
            cx.invalidate_view();
        }
    }

    /// Whether the newest generation can't continue, and the workers needed for the next are
    /// present.
    fn should_start_attempt(&mut self, cx: &JobContext<'_>, worker_set: &WorkerSet) -> bool {
        let job = cx.job;
        let is_forming = self.attempts.current().is_some();
        let is_backing_off = self
            .breaks
            .is_backing_off(|| self.group_state(job, cx.sessions), cx.now);
        let awaits_verification = self.awaits_verification(cx);
        let recovery = &mut self.recovery;
        if is_forming || is_backing_off || cx.now < recovery.retry_at || !self.evidence.is_empty() {
            return false;
        }
        let min_members = job.min_members() as usize;
        let newest = job.newest_generation();
        let Some(newest) = newest.filter(|_| worker_set.present.len() >= min_members) else {
            return false;
        };
        let is_intact = worker_set.lost.is_empty() && recovery.broken.is_none();
        // A generation without members, as after a rollback, must be followed by a new one too.
        let needs_generation = !is_intact || newest.members.is_empty();
        // All members are leaving, and are still saving their state. Don't interrupt that.
        let is_saving = is_intact && job.is_vacant() && !job.is_saved();
        // An absent worker may hold the state, so wait until it reconnects or is evicted.
        if !needs_generation || is_saving || !worker_set.absent.is_empty() {
            return false;
        }
        if worker_set.holds_state() {
            return true;
        }
        if is_state_unreachable(job) || awaits_verification {
            return false;
        }
        // No worker holds the state, so the job must restore a checkpoint. Wait for the workers
        // that are still loading. After the timeout, keep waiting only if one of them is on a node
        // that has a copy of the checkpoint.
        let since = *recovery.gathering_since.get_or_insert(cx.now);
        let has_waited = cx.now.ms_since(since) >= ms(cx.timings.gather_timeout);
        worker_set.loading.is_empty() || (has_waited && !may_bring_checkpoint(job, worker_set))
    }

    /// Starts new incarnations of lost workers, except while a generation is being formed.
    fn replace_lost(&self, cx: &JobContext<'_>) -> Option<Command> {
        let job = cx.job;
        // No replacement is needed if training is done and enough members remain to finish the job.
        let remaining = job.members().filter(|member| job.is_live(&member.worker));
        let remaining: Vec<&WorkerId> = remaining.map(|member| &member.worker.worker).collect();
        let trained = self.ending.trained();
        let is_ending = remaining.len() >= job.min_members() as usize
            && remaining.iter().any(|worker| trained.contains(worker));
        if is_ending || self.has_faults() || self.attempts.current().is_some() {
            return None;
        }
        let may_start = |worker: WorkerId| {
            let delay_ms = restart_delay_ms(job, worker);
            self.recovery.is_gone_for(worker, delay_ms, cx.now)
        };
        let is_tried = |node: &NodeId| self.recovery.was_tried(node);
        let placements = cx.plan?.replacements(cx.cluster, job, may_start, is_tried);
        (!placements.is_empty()).then(|| Command::ReplaceWorkers {
            job: job.id.clone(),
            placements,
        })
    }

    /// Records a fault if replacing workers can't save the job.
    pub(super) fn record_unrecoverable(&mut self, cx: &mut JobContext<'_>) {
        let reason = limit_failure(cx.job)
            .or_else(|| poison_failure(cx.job))
            .or_else(|| startup_failure(cx.job));
        if let Some(reason) = reason.or_else(|| self.losses.failure(cx)) {
            let reason = self.exit_errors.locate(reason);
            self.record_fault_once(cx, Cause::CoordinatorDecision(reason));
        }
    }
}

/// Whether a worker that is still loading is on a node with a copy of the checkpoint. It is worth
/// waiting for, because it isn't known yet which copies are readable.
fn may_bring_checkpoint(job: &Job, worker_set: &WorkerSet) -> bool {
    let checkpoint_nodes = job.restore_nodes();
    let mut loading = worker_set
        .loading
        .iter()
        .filter_map(|id| job.workers.get(id));
    loading.any(|worker| checkpoint_nodes.contains(&&worker.node))
}

fn restart_delay_ms(job: &Job, worker: WorkerId) -> u64 {
    match job.failed_starts_after(worker) {
        0 => 0,
        failed => backoff_ms(RESTART_MS, failed - 1, MAX_RESTART_MS),
    }
}

/// Exponential backoff, capped at `max_ms`.
pub(super) fn backoff_ms(initial_ms: u64, doublings: u32, max_ms: u64) -> u64 {
    (initial_ms << doublings.min(10)).min(max_ms)
}

//! Keeps a job going whose workers come and go: who is given up on, who is replaced, when the next generation is formed.
//!
//! - A broken ring is acted on at once: everyone who responds is told to stop. Whoever is silent comes back or is given up on first, since it may hold the state.
//! - If nobody holds the state, `RestoreFrom` goes back to the newest checkpoint that can be read ([`super::restores`]).
//! - A worker may respond and yet be stuck ([`super::activity`]). If others wait for it, it is evicted. If all wait for each other, the group forms anew. If nobody waits,
//!   nobody is ended: all may be slow.
//! - Attempts that fail although everyone responds are counted in the state, with who could not be reached. After three, the one that was named most is left out.
//! - Before the first generation a lost worker is a symptom of a wrong spec as a rule, and other nodes are tried ([`super::beginning`]). All of this came with cluster
//!   version 2: until it is committed, a job fails with its first worker.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Incarnation, NodeId, WorkerId, WorkerRef};
use convoy_state_machine::Command;
use convoy_state_machine::cause::Cause;
use convoy_state_machine::job::Job;
use convoy_state_machine::membership::FormationAttempt;
use convoy_state_machine::node::NodeState;
use convoy_state_machine::scheduler::{is_state_unreachable, worker_to_relocate};
use convoy_state_machine::time::{MonotonicTime, Seconds};
use convoy_state_machine::worker_set::{WorkerSet, startup_failure};

use super::activity::Standstill;
use super::comparisons::stranger;
use super::poison::poisoned;
use super::restores::release_slots;
use super::{Context, LiveJob};
use crate::config::ms;

/// Attempts that fail one after the other although all are heard, before the one that is accused most is left out.
const SUSPICIOUS_ATTEMPTS: u32 = 3;
/// The pause after an attempt that failed; doubled with each one that follows.
const RETRY_MS: u64 = 20;
/// The longest such pause.
const MOST_RETRY_MS: u64 = 2_000;
/// The pause before a worker's next life, after one that ended before it was a member; doubled with each one that follows.
const RESTART_MS: u64 = 500;
/// The longest such pause.
const MOST_RESTART_MS: u64 = 30_000;

/// What a leader knows about the recovery of one job.
#[derive(Debug, Default)]
pub(super) struct Recovery {
    /// Why the collective of the newest generation is broken, if a member said so.
    broken: Option<String>,
    /// When some workers were first seen that could begin while others still load the job.
    gathering_since: Option<MonotonicTime>,
    /// No attempt begins before.
    retry_at: MonotonicTime,
    /// Workers that said why they can't go on.
    failed: BTreeSet<WorkerRef>,
    /// Each worker's newest life, and since when this leader has seen it as it is.
    lives: BTreeMap<WorkerId, Life>,
    /// Machines on which a worker did not get as far as to be a member.
    tried: BTreeSet<NodeId>,
}

/// A worker's life, as a leader has seen it for some time.
#[derive(Clone, Copy, Debug)]
struct Life {
    incarnation: Incarnation,
    /// Whether it may work.
    is_live: bool,
    /// For one that may and is there: now.
    since: MonotonicTime,
}

impl Recovery {
    /// A generation is formed, or the job went back.
    pub(super) fn formed(&mut self) {
        self.broken = None;
        self.gathering_since = None;
        self.failed.clear();
    }

    /// The newest generation, or the one that its members go over to, can't go on.
    pub(super) fn breaks(&mut self, reason: String) {
        self.broken.get_or_insert(reason);
    }

    /// Why the collective of the newest generation is broken, if it is.
    pub(super) fn broken(&self) -> Option<&str> {
        self.broken.as_deref()
    }

    /// The next attempt waits the longer the more of them failed.
    pub(super) fn attempt_failed(&mut self, cx: &Context<'_>) {
        let known = cx.job.suspicion.as_ref();
        let failed = known.map_or(0, |known| known.failed).saturating_add(1);
        self.retry_at = cx.now.plus_ms(doubled(RETRY_MS, failed, MOST_RETRY_MS));
    }

    /// A worker said that it can't go on. Whether all members said so.
    pub(super) fn worker_failed(&mut self, job: &Job, worker: &WorkerRef) -> bool {
        self.failed.insert(worker.clone());
        let mut members = job.members().peekable();
        members.peek().is_some() && members.all(|member| self.failed.contains(&member.worker))
    }

    /// Notes where workers did not get going, and forgets it of machines that have members.
    pub(super) fn note_tried(&mut self, job: &Job) {
        for (id, known) in &job.workers {
            if !known.is_live() && job.failed_starts_after(*id) > 0 {
                self.tried.insert(known.node.clone());
            }
        }
        for member in job.members() {
            if let Some(known) = job.workers.get(&member.worker.worker)
                && known.is_live()
            {
                self.tried.remove(&known.node);
            }
        }
    }

    pub(super) fn was_tried(&self, node: &NodeId) -> bool {
        self.tried.contains(node)
    }

    fn note_lives(&mut self, cx: &Context<'_>) {
        let job = cx.job;
        self.note_tried(job);
        for (worker, known) in &job.workers {
            let (incarnation, is_live) = (known.incarnation, known.is_live());
            let seen = self.lives.get(worker);
            let is_same =
                seen.is_some_and(|seen| (seen.incarnation, seen.is_live) == (incarnation, is_live));
            let name = job.worker_ref(*worker);
            let is_there = is_live && name.is_some_and(|name| cx.sessions.is_present(&name));
            if !is_same || is_there {
                let life = Life {
                    incarnation,
                    is_live,
                    since: cx.now,
                };
                self.lives.insert(*worker, life);
            }
        }
    }

    /// A worker that nobody waits for any longer, although its silence is not watched: it never came, or its node is lost.
    fn unheard(&self, cx: &Context<'_>) -> Option<Command> {
        let (silence_ms, limit_ms) = (ms(cx.timings.silence), ms(cx.timings.attach));
        cx.job.live_workers().find_map(|worker| {
            if cx.sessions.is_present(&worker) {
                return None;
            }
            let assigned = cx.job.workers.get(&worker.worker)?;
            let node = cx.cluster.node(&assigned.node);
            let life = self.lives.get(&worker.worker)?;
            let waited_ms = cx.now.ms_since(life.since);
            let stalled_ms = cx.stalled_ms(&assigned.node, life.since);
            let status = cx.inputs.status_on(&cx.job.id, &assigned.node);
            let reason = match node.map(|node| &node.state) {
                // Its agent alone may be silent: then this leader hears of it soon.
                Some(NodeState::Lost { reason })
                    if waited_ms >= silence_ms && cx.sessions.worker(&worker).is_none() =>
                {
                    format!("node {} was lost: {reason}", assigned.node)
                }
                Some(NodeState::Lost { .. } | NodeState::Alive) | None if stalled_ms < limit_ms => {
                    return None;
                }
                Some(NodeState::Lost { .. } | NodeState::Alive) | None => format!(
                    "it did not attach and load the job within {} of its last progress (attach_ms){}",
                    Seconds { ms: stalled_ms },
                    status.map_or_else(String::new, |status| format!(": its agent is {status}"))
                ),
            };
            Some(Command::EvictWorker { worker, reason })
        })
    }
}

impl LiveJob {
    /// Decides what a job needs that outlives its workers.
    pub(super) fn keep_going(&mut self, cx: &mut Context<'_>) {
        let crew = WorkerSet::new(cx.job, |worker| cx.sessions.is_present(worker));
        self.drop_void_attempt(cx);
        self.recovery.note_lives(cx);
        if self.goes_back(cx) {
            return;
        }
        let decision = self
            .recovery
            .unheard(cx)
            .or_else(|| release_slots(cx.job))
            .or_else(|| self.hardware.due_move(cx))
            .or_else(|| stranger(cx))
            .or_else(|| self.attempts.overdue(cx))
            .or_else(|| self.ending.unfinished(cx))
            .or_else(|| suspect(cx.job))
            .or_else(|| homecoming(cx))
            .or_else(|| self.stuck(cx))
            .or_else(|| self.switch.judge_plan(cx))
            .or_else(|| {
                let is_forming = self.attempts.current().is_some();
                self.switch.dismissed(cx).filter(|_| !is_forming)
            });
        if let Some(command) = decision {
            self.progress.record_now(cx);
            return cx.decide(command);
        }
        if self.may_begin(cx, &crew) {
            return self.start_attempt(cx, &crew.present);
        }
        self.plan(cx, &crew);
        if let Some(command) = self.replacement(cx) {
            cx.decide(command);
        }
    }

    /// A member that all others wait for is given up on. Where all wait for each other, the group is formed anew, and nobody is.
    fn stuck(&mut self, cx: &mut Context<'_>) -> Option<Command> {
        let job = cx.job;
        let timeout_ms = job.spec.step_timeout_ms()?;
        let newest = job.newest_generation()?;
        if self.attempts.current().is_some() || self.recovery.broken.is_some() {
            return None;
        }
        // While a group goes over to the next generation, the members of both wait for each other.
        let members = job.needed_workers();
        let activities = &self.activities;
        match activities.standstill(newest.number, members, timeout_ms)? {
            Standstill::Stuck { worker, reason } if job.is_live(&worker) => {
                tracing::warn!(%worker, reason, "evicts a worker that hangs");
                Some(Command::EvictWorker { worker, reason })
            }
            Standstill::Stuck { .. } => None,
            Standstill::Deadlock { reason } => {
                tracing::warn!(job = %job.id, reason, "a new group is formed");
                self.count_break(cx, newest.attempt, &reason);
                self.recovery.breaks(reason);
                cx.mark();
                None
            }
        }
    }

    /// An attempt with a candidate that is not there any more can't succeed.
    fn drop_void_attempt(&mut self, cx: &mut Context<'_>) {
        let current = self.attempts.current().into_iter();
        let mut candidates = current.flat_map(FormationAttempt::candidates);
        let is_there =
            |worker: &WorkerRef| cx.job.is_live(worker) && cx.sessions.is_present(worker);
        if candidates.any(|worker| !is_there(worker)) {
            drop(candidates);
            self.attempts.drop_current();
            cx.mark();
        }
    }

    /// Whether the newest generation can't go on, and whoever the next one needs is there.
    fn may_begin(&mut self, cx: &Context<'_>, crew: &WorkerSet) -> bool {
        let job = cx.job;
        let is_forming = self.attempts.current().is_some();
        let is_pausing = self
            .breaks
            .is_pausing(|| self.group_state(job, cx.sessions), cx.now);
        let awaits_verification = self.awaits_verification(cx);
        let recovery = &mut self.recovery;
        if is_forming || is_pausing || cx.now < recovery.retry_at || !self.evidence.is_empty() {
            return false;
        }
        let least = job.min_members() as usize;
        let newest = job.newest_generation();
        let Some(newest) = newest.filter(|_| crew.present.len() >= least) else {
            return false;
        };
        let is_whole = crew.lost.is_empty() && recovery.broken.is_none();
        let is_needed = !is_whole || newest.members.is_empty();
        let is_saving = is_whole && job.is_vacant() && !job.is_saved();
        // Nobody who may hold the state is left behind: whoever is silent comes back, or is given up on.
        if !is_needed || is_saving || !crew.absent.is_empty() {
            return false;
        }
        if crew.holds_state() {
            return true;
        }
        if is_state_unreachable(job) || awaits_verification {
            return false;
        }
        let since = *recovery.gathering_since.get_or_insert(cx.now);
        let has_waited = cx.now.ms_since(since) >= ms(cx.timings.gather);
        crew.loading.is_empty() || has_waited && !may_bring_checkpoint(job, crew)
    }

    /// New lives for workers that are gone. While a generation is being formed, nothing competes with it.
    fn replacement(&self, cx: &Context<'_>) -> Option<Command> {
        let job = cx.job;
        // Whoever is done and left sees to the job's end, if they are enough to form a generation without those who are gone.
        let left = job.members().filter(|member| job.is_live(&member.worker));
        let left: Vec<&WorkerId> = left.map(|member| &member.worker.worker).collect();
        let trained = self.ending.trained();
        let is_ending = left.len() >= job.min_members() as usize
            && left.iter().any(|worker| trained.contains(worker));
        if is_ending || self.is_in_trouble() || self.attempts.current().is_some() {
            return None;
        }
        let may_start = |worker: WorkerId| {
            let life = self.recovery.lives.get(&worker);
            life.is_some_and(|life| cx.now.ms_since(life.since) >= restart_pause_ms(job, worker))
        };
        let is_tried = |node: &NodeId| self.recovery.was_tried(node);
        let places = cx.plan?.replacements(cx.cluster, job, may_start, is_tried);
        (!places.is_empty()).then(|| Command::ReplaceWorkers {
            job: job.id.clone(),
            placements: places,
        })
    }

    /// Why a job that outlives its workers can't go on all the same.
    pub(super) fn note_hopeless(&mut self, cx: &mut Context<'_>) {
        let reason = poisoned(cx.job).or_else(|| startup_failure(cx.job));
        if let Some(reason) = reason.or_else(|| self.deaths.failure(cx)) {
            self.note_once(cx, Cause::CoordinatorDecision(reason));
        }
    }
}

/// The state lies where no worker is, and can't be copied to where they are: one of them is started there, and finds out whether it can be read.
fn homecoming(cx: &Context<'_>) -> Option<Command> {
    if !cx.copies.has_failed(cx.job, cx.now) {
        return None;
    }
    let worker = worker_to_relocate(cx.cluster, cx.job)?;
    let reason =
        "the newest checkpoint could not be copied to its node: it is started where that is kept";
    Some(Command::EvictWorker {
        worker,
        reason: reason.to_owned(),
    })
}

/// Forming failed again and again while everyone is heard: whom the others could not reach most often is left out.
fn suspect(job: &Job) -> Option<Command> {
    let suspicion = job.suspicion.as_ref()?;
    let failed = suspicion.failed;
    let live = |worker| job.worker_ref(worker).filter(|worker| job.is_live(worker));
    let (worker, times) = suspicion.top_suspect(|worker| live(worker).is_some())?;
    let worker = live(worker)?;
    let reason = format!(
        "its neighbours could not reach it {times} times in {failed} attempts to form a generation"
    );
    (failed >= SUSPICIOUS_ATTEMPTS).then_some(Command::EvictWorker { worker, reason })
}

/// Whether a worker that still loads the job may bring the checkpoint that it goes on from: its node keeps a copy, and nobody knows yet
/// who can read theirs.
fn may_bring_checkpoint(job: &Job, crew: &WorkerSet) -> bool {
    let homes = job.restore_nodes();
    let mut loading = crew.loading.iter().filter_map(|id| job.workers.get(id));
    loading.any(|worker| homes.contains(&&worker.node))
}

fn restart_pause_ms(job: &Job, worker: WorkerId) -> u64 {
    match job.failed_starts_after(worker) {
        0 => 0,
        failed => doubled(RESTART_MS, failed - 1, MOST_RESTART_MS),
    }
}

/// A pause that was doubled so many times, up to the longest there is.
pub(super) fn doubled(pause_ms: u64, times: u32, most_ms: u64) -> u64 {
    (pause_ms << times.min(10)).min(most_ms)
}

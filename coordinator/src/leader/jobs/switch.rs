//! Planned switches: workers join and leave a job without stopping training.
//!
//! The collective (the connections for reducing gradients) of the next generation (set of workers)
//! is built alongside the running one. Once that generation is committed, its members switch to it
//! on their own. The generation is *settled* when all members have reported that they train in it.
//! Until then no other switch starts, and no leaving worker is terminated, because it may hold the
//! last copy of the training state.

use std::collections::BTreeMap;
use std::sync::Arc;

use convoy_common::ids::{
    Attempt, Generation, Incarnation, Position, Rank, StepIndex, WorkerId, WorkerRef,
};
use convoy_common::topology::has_shortcuts;
use convoy_state_machine::Command;
use convoy_state_machine::command::Fence;
use convoy_state_machine::job::Job;
use convoy_state_machine::membership::SwitchAttempt;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::worker_set::WorkerSet;

use super::recovery::backoff_ms;
use super::spares::{has_wrong_spare_count, next_group};
use super::{JobContext, LiveJob};
use crate::config::ms;
use crate::leader::WorkerDirective;

/// After this many consecutive failed plans, the most suspected joiner is evicted.
const MAX_FAILED_PLANS: u32 = 3;
/// The backoff after a failed plan. It doubles with each further failure.
const RETRY_MS: u64 = 100;
/// The longest backoff. It can be long, because training continues meanwhile.
const MAX_RETRY_MS: u64 = 30_000;

/// A worker's progress through a switch.
#[derive(Clone, Debug)]
pub(crate) enum SwitchReport {
    /// The worker has built its part of the next collective.
    NextReady { attempt: Attempt },
    /// The worker trains in this generation, which started at step `start`.
    Entered {
        generation: Generation,
        attempt: Attempt,
        start: StepIndex,
    },
    /// The other workers switched to this generation without this one.
    Left {
        generation: Generation,
        attempt: Attempt,
        position: Position,
    },
}

/// The leader's volatile state about one job's planned switches.
#[derive(Debug, Default)]
pub(super) struct Switch {
    /// The next generation, while its collective is built.
    planning: Option<SwitchAttempt>,
    /// The newest generation that each worker reported entering, and the incarnation that reported
    /// it.
    entered: BTreeMap<WorkerId, (Incarnation, Generation)>,
    /// The newest generation in `entered`, and the number of `Entered` reports received since the
    /// first one about it.
    entered_count: (Generation, usize),
    /// When a switch first became due while other workers were still loading the job.
    gathering_since: Option<MonotonicTime>,
    /// Plans that failed since the last one that was committed.
    failed_plans: u32,
    /// No plan starts before this time.
    retry_at: MonotonicTime,
    /// How many failed plans each joiner was suspected of causing.
    suspects: BTreeMap<WorkerRef, u32>,
}

impl Switch {
    pub(super) fn planning(&self) -> Option<&SwitchAttempt> {
        self.planning.as_ref()
    }

    /// Abandons the plan. Workers needn't be notified: they keep training, and a `Stop` or another
    /// plan supersedes it.
    pub(super) fn drop_plan(&mut self) {
        self.planning = None;
    }

    /// Call when the worker's session ends, since directives sent to it may have been lost.
    pub(super) fn drop_plan_involving(&mut self, worker: &WorkerRef) {
        self.planning
            .take_if(|switch_attempt| switch_attempt.has_participant(worker));
    }

    /// Call when the plan is committed. Forgets the plan and the earlier failures, but keeps which
    /// generation each worker has entered.
    pub(super) fn on_committed(&mut self) {
        *self = Self {
            entered: std::mem::take(&mut self.entered),
            entered_count: self.entered_count,
            ..Self::default()
        };
    }

    /// Whether any worker has reported that it trains in this generation.
    pub(super) fn has_started(&self, generation: Generation) -> bool {
        let mut entered = self.entered.values();
        entered.any(|(_, newest)| *newest == generation)
    }

    pub(super) fn has_entered(&self, worker: &WorkerRef, generation: Generation) -> bool {
        self.entered.get(&worker.worker) == Some(&(worker.incarnation, generation))
    }

    /// Whether all members of the newest generation are training in it. A generation without
    /// members is settled once the job's state is safe in a checkpoint.
    fn is_settled(&self, job: &Job) -> bool {
        let newest = job.newest_generation();
        let Some(newest) = newest.filter(|newest| newest.started && job.planned.is_none()) else {
            return false;
        };
        if newest.members.is_empty() {
            return newest.restored.is_some() || job.is_saved();
        }
        let mut members = newest.members.iter();
        members.all(|member| self.has_entered(&member.worker, newest.number))
    }

    /// Evicts the workers that are due to leave, once their job continues without them or its state
    /// can no longer be saved.
    pub(super) fn evict_leavers(&self, cx: &JobContext<'_>) -> Vec<Command> {
        let job = cx.job;
        let needed = job.needed_workers();
        // A paused job gets no replacements for lost workers. So once it has too few to form a
        // group, it can't save its state any more, and nobody needs to stay.
        let is_below_minimum =
            job.is_suspended() && job.live_workers().count() < job.min_members() as usize;
        let is_settled = self.is_settled(job);
        let may_leave = |worker: &WorkerRef| {
            // A former member may hold the last copy of the state until the switch has settled.
            let may_hold_state = || !is_settled && job.was_member(worker);
            is_below_minimum || (!needed.contains(worker) && !may_hold_state())
        };
        let evictions = job.live_workers().filter(may_leave).filter_map(|worker| {
            let reason = cx.cluster.leave_reason(&worker)?;
            Some(Command::EvictWorker { worker, reason })
        });
        evictions.collect()
    }

    /// Abandons a plan that can't succeed. After repeated failures, returns the eviction of the
    /// joiner that caused the most.
    pub(super) fn check_plan(&mut self, cx: &mut JobContext<'_>) -> Option<Command> {
        let job = cx.job;
        if let Some(switch_attempt) = &self.planning {
            // The plan is unneeded if it removes members although none is due to leave any more.
            let is_unneeded = switch_attempt.removes_members()
                && !job.members().any(|member| cx.is_leaving(&member.worker));
            let is_infeasible = switch_attempt.participants().any(|worker| {
                let joins_and_leaves = !job.was_member(worker) && cx.is_leaving(worker);
                !job.is_live(worker) || !cx.sessions.is_present(worker) || joins_and_leaves
            });
            if is_infeasible || is_unneeded {
                self.drop_plan();
                cx.invalidate_view();
            } else if switch_attempt.is_overdue(ms(cx.timings.switch_timeout), cx.now) {
                let late: Vec<WorkerRef> = switch_attempt.late_joiners().cloned().collect();
                tracing::warn!(job = %job.id, ?late, "timed out adding or removing workers; training continues with the current workers");
                self.fail(&late, cx.now);
                cx.invalidate_view();
            }
        }
        if self.failed_plans < MAX_FAILED_PLANS {
            return None;
        }
        let suspects = self.suspects.iter().max_by_key(|(_, count)| **count);
        let (worker, count) = suspects.map(|(worker, count)| (worker.clone(), *count))?;
        let failed_plans = std::mem::take(&mut self.failed_plans);
        self.suspects.clear();
        let reason = format!(
            "this worker was the likely cause in {count} of {failed_plans} failed attempts to add \
             or remove workers"
        );
        // A worker that has already trained is not evicted for this.
        let is_joiner = job.is_live(&worker) && !job.was_member(&worker);
        is_joiner.then_some(Command::EvictWorker { worker, reason })
    }

    /// Abandons the plan, backs off, and counts the failure against `suspects`.
    fn fail(&mut self, suspects: &[WorkerRef], now: MonotonicTime) {
        self.planning = None;
        self.failed_plans += 1;
        self.retry_at = now.plus_ms(backoff_ms(RETRY_MS, self.failed_plans, MAX_RETRY_MS));
        for worker in suspects {
            *self.suspects.entry(worker.clone()).or_default() += 1;
        }
    }

    /// A worker has built its part of the next collective, or has no part in it.
    fn on_next_ready(&mut self, cx: &mut JobContext<'_>, worker: &WorkerRef, attempt: Attempt) {
        let Some(switch_attempt) = &mut self.planning else {
            return tracing::info!(%worker, %attempt, "ignored a worker's ready report, because no change of workers is being prepared");
        };
        match switch_attempt.on_ready(worker, attempt) {
            Ok(None) => {}
            Ok(Some(command)) => cx.propose_decision(command),
            Err(stale) => return tracing::info!(%stale, "ignored a stale reply from a worker"),
        }
        cx.invalidate_view();
    }

    /// Records that a worker trains in the generation of `fence`.
    fn on_entered(&mut self, cx: &mut JobContext<'_>, fence: Fence, start: StepIndex) {
        let membership = cx.job.membership(fence.generation);
        if membership.is_none_or(|(attempt, _)| attempt != fence.attempt) {
            return tracing::info!(worker = %fence.worker, generation = %fence.generation, "ignored the start of an unknown generation");
        }
        let entered = (fence.worker.incarnation, fence.generation);
        self.entered.insert(fence.worker.worker, entered);
        // The comparison restarts the count at 0 if this report is about a newer generation.
        let (generation, count) = self.entered_count.max((fence.generation, 0));
        self.entered_count = (generation, count + 1);
        // Only the last member's report can settle the generation.
        *cx.needs_round |= count + 1 >= cx.members_of(generation).len();
        cx.ensure_started(&fence.worker, fence.generation);
        propose_started(cx, fence, start);
    }
}

impl LiveJob {
    pub(super) fn on_switch_report(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        report: SwitchReport,
    ) {
        let fence = |generation, attempt| Fence {
            worker: worker.clone(),
            generation,
            attempt,
        };
        match report {
            SwitchReport::NextReady { attempt } => self.switch.on_next_ready(cx, worker, attempt),
            SwitchReport::Entered {
                generation,
                attempt,
                start,
            } => self
                .switch
                .on_entered(cx, fence(generation, attempt), start),
            SwitchReport::Left {
                generation,
                attempt,
                position,
            } => {
                // This also shows that the others have started the new generation.
                let step = position.step;
                tracing::info!(%worker, %generation, %step, "a worker left its group");
                cx.invalidate_view();
                propose_started(cx, fence(generation, attempt), step);
            }
        }
    }

    /// Starts preparing the next generation, if it would be an improvement and nothing blocks it.
    pub(super) fn plan_switch(&mut self, cx: &mut JobContext<'_>, worker_set: &WorkerSet) {
        let Some(next) = self.next_members(cx, worker_set) else {
            return;
        };
        let attempt = cx.leadership.next_attempt();
        let switch_attempt =
            SwitchAttempt::new(attempt, cx.job, &self.candidates(cx, &next), cx.now);
        let next_generation = Arc::new(switch_attempt.next_generation().clone());
        let participants: Vec<WorkerRef> = switch_attempt.participants().cloned().collect();
        tracing::info!(job = %cx.job.id, %attempt, members = next.len(), "prepares the next generation");
        self.switch.planning = Some(switch_attempt);
        cx.invalidate_view();
        let security_of = self.ring.decide(cx.job, cx.sessions, next.iter());
        let has_shortcuts = has_shortcuts(next.len());
        for worker in participants {
            let next_generation = Arc::clone(&next_generation);
            let directive = WorkerDirective::PrepareNext {
                attempt,
                next_generation,
                security: security_of(worker.worker),
                peers_of: has_shortcuts.then_some(worker.worker),
            };
            self.send(cx, &worker, directive);
        }
    }

    /// The members of the next generation, or `None` if no switch should start now.
    fn next_members(
        &mut self,
        cx: &JobContext<'_>,
        worker_set: &WorkerSet,
    ) -> Option<Vec<WorkerRef>> {
        let job = cx.job;
        let is_intact = worker_set.lost.is_empty() && worker_set.absent.is_empty();
        let is_ending = !self.ending.trained().is_empty() || self.has_faults();
        let is_forming = self.attempts.current().is_some() || self.switch.planning.is_some();
        let is_running = job.members().next().is_some() && self.recovery.broken().is_none();
        if !is_intact || is_ending || is_forming || !is_running || !self.switch.is_settled(job) {
            return None;
        }
        let next = next_group(cx, worker_set);
        let is_urgent = job.members().any(|member| cx.is_leaving(&member.worker));
        let owners = job.active_members();
        let assignment = self.activities.better_assignment(owners, cx.now);
        // Even with unchanged members, a switch is worthwhile if it reassigns the data shards.
        let current_members = || job.members().map(|member| member.worker.clone()).collect();
        let reassigns = assignment.is_some() || has_wrong_spare_count(cx);
        let next = next.or_else(|| reassigns.then(current_members));
        let switch = &mut self.switch;
        let Some(next) = next else {
            switch.gathering_since = None;
            return None;
        };
        // Wait briefly, so that workers that arrive together join in one switch. A departure waits
        // only if no worker would remain.
        let may_wait = !worker_set.loading.is_empty() && (!is_urgent || next.is_empty());
        let since = *switch.gathering_since.get_or_insert(cx.now);
        let has_gathered = !may_wait || cx.now.ms_since(since) >= ms(cx.timings.gather_timeout);
        (has_gathered && cx.now >= switch.retry_at).then_some(next)
    }

    /// Handles a planned collective that couldn't be built or broke before use. Returns false if
    /// `attempt` isn't the current plan.
    pub(super) fn on_plan_broken(
        &mut self,
        cx: &JobContext<'_>,
        worker: &WorkerRef,
        attempt: Attempt,
        reason: &str,
        unreachable: &[Rank],
    ) -> bool {
        let Some(switch_attempt) = &self.switch.planning else {
            return false;
        };
        if switch_attempt.attempt() != attempt {
            return false;
        }
        // The plan is already proposed and may commit. Its members then can't switch and must be
        // stopped.
        if switch_attempt.is_complete() {
            self.recovery.mark_broken(reason.to_owned());
        }
        let suspects = switch_attempt.suspects(worker, unreachable);
        self.switch.fail(&suspects, cx.now);
        tracing::warn!(%worker, %attempt, reason, "could not add or remove workers, because the new set of workers could not connect to each other");
        true
    }
}

/// Proposes `GenerationStarted` if `fence` refers to the planned generation.
fn propose_started(cx: &mut JobContext<'_>, fence: Fence, start: StepIndex) {
    let planned = cx.job.planned.as_ref();
    if planned.is_some_and(|planned| planned.number == fence.generation)
        && !cx.is_starting(fence.generation)
    {
        let start = Some(start);
        cx.propose(Command::GenerationStarted { by: fence, start });
    }
}

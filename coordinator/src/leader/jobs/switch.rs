//! The planned switch: workers come in and leave without anyone stopping.
//!
//! The collective of the next generation is built beside the running one, the generation is committed, and its members go over by
//! themselves. A generation is settled once all its members have said that they train in it; until then nobody who left is ended,
//! since its copy of the state may be the last, and no other plan begins.

use std::collections::BTreeMap;
use std::sync::Arc;

use convoy_common::ids::{
    Attempt, Generation, Incarnation, Position, Rank, StepIndex, WorkerId, WorkerRef,
};
use convoy_state_machine::Command;
use convoy_state_machine::command::Fence;
use convoy_state_machine::job::Job;
use convoy_state_machine::membership::{SwitchAttempt, next_workers};
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::worker_set::WorkerSet;

use super::recovery::doubled;
use super::{Context, LiveJob};
use crate::config::ms;
use crate::leader::WorkerDirective;

/// Plans that fail one after the other before the newcomer that is accused most is given up on.
const SUSPICIOUS_PLANS: u32 = 3;
/// The pause after a plan that failed; doubled with each one that follows.
const RETRY_MS: u64 = 100;
/// The longest such pause: nobody stands still meanwhile.
const MOST_RETRY_MS: u64 = 30_000;

/// What a worker says about it.
#[derive(Clone, Debug)]
pub(crate) enum SwitchReport {
    /// Its part of the next collective stands beside the running one.
    NextReady { attempt: Attempt },
    /// It trains in this generation, which began after so many steps.
    Entered {
        generation: Generation,
        attempt: Attempt,
        start: StepIndex,
    },
    /// The others went over to this generation, and it did not.
    Left {
        generation: Generation,
        attempt: Attempt,
        position: Position,
    },
}

/// What a leader knows about the planned switches of one job.
#[derive(Debug, Default)]
pub(super) struct Switch {
    /// The next generation, while its collective is built.
    planning: Option<SwitchAttempt>,
    /// The newest generation in which each worker said that it trains, and which life said so.
    entered: BTreeMap<WorkerId, (Incarnation, Generation)>,
    /// When a change was first wanted while others still load the job.
    gathering_since: Option<MonotonicTime>,
    /// Plans that failed since the last one that was committed.
    failed: u32,
    /// No plan begins before.
    retry_at: MonotonicTime,
    /// How often each newcomer was the reason.
    accused: BTreeMap<WorkerRef, u32>,
}

impl Switch {
    /// The next generation, while its collective is built.
    pub(super) fn planning(&self) -> Option<&SwitchAttempt> {
        self.planning.as_ref()
    }

    /// Forgets what is being prepared. The workers need not hear of it: they go on, and a Stop or another plan takes its place.
    pub(super) fn drop_plan(&mut self) {
        self.planning = None;
    }

    /// What `worker` was told in a session that ended may be lost.
    pub(super) fn drop_plan_of(&mut self, worker: &WorkerRef) {
        self.planning
            .take_if(|planning| planning.has_participant(worker));
    }

    /// The next generation is committed.
    pub(super) fn planned(&mut self) {
        *self = Self {
            entered: std::mem::take(&mut self.entered),
            ..Self::default()
        };
    }

    /// Whether a worker said that it trains in this generation.
    pub(super) fn has_begun(&self, generation: Generation) -> bool {
        let mut entered = self.entered.values();
        entered.any(|(_, newest)| *newest == generation)
    }

    pub(super) fn has_entered(&self, worker: &WorkerRef, generation: Generation) -> bool {
        self.entered.get(&worker.worker) == Some(&(worker.incarnation, generation))
    }

    /// Whether all members of the newest generation train in it, or it has none and its state is safe.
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

    /// A worker that is to leave, once its job goes on without it, or nobody can save the job's state any more.
    pub(super) fn dismissed(&self, cx: &Context<'_>) -> Option<Command> {
        let job = cx.job;
        let needed = job.needed_workers();
        // A paused job gets nobody to replace those who are lost.
        let is_short =
            job.is_suspended() && job.live_workers().count() < job.min_members() as usize;
        let may_go = |worker: &WorkerRef| {
            is_short
                || !needed.contains(worker) && (!job.was_member(worker) || self.is_settled(job))
        };
        job.live_workers().find_map(|worker| {
            let reason = cx.cluster.leave_reason(&worker)?;
            may_go(&worker).then_some(Command::EvictWorker { worker, reason })
        })
    }

    /// Gives up on a plan that can't succeed, and on a newcomer because of which one after the other did not.
    pub(super) fn judge_plan(&mut self, cx: &mut Context<'_>) -> Option<Command> {
        let job = cx.job;
        if let Some(planning) = &self.planning {
            let is_undone = planning.removes_members()
                && !job.members().any(|member| leaves(cx, &member.worker));
            let is_void = planning.participants().any(|worker| {
                let joins_and_leaves = !job.was_member(worker) && leaves(cx, worker);
                !job.is_live(worker) || !cx.sessions.is_present(worker) || joins_and_leaves
            });
            if is_void || is_undone {
                self.drop_plan();
                cx.mark();
            } else if planning.is_overdue(ms(cx.timings.switch), cx.now) {
                let late: Vec<WorkerRef> = planning.late_joiners().cloned().collect();
                tracing::warn!(job = %job.id, ?late, "the next generation is not ready in time");
                self.fail(&late, cx.now);
                cx.mark();
            }
        }
        if self.failed < SUSPICIOUS_PLANS {
            return None;
        }
        let accused = self.accused.iter().max_by_key(|(_, times)| **times);
        let (worker, times) = accused.map(|(worker, times)| (worker.clone(), *times))?;
        let failed = std::mem::take(&mut self.failed);
        self.accused.clear();
        let reason = format!(
            "the generation that it should have come in with could not be built because of it {times} times in {failed} attempts"
        );
        let is_newcomer = job.is_live(&worker) && !job.was_member(&worker);
        is_newcomer.then_some(Command::EvictWorker { worker, reason })
    }

    fn fail(&mut self, accused: &[WorkerRef], now: MonotonicTime) {
        self.planning = None;
        self.failed += 1;
        self.retry_at = now.plus_ms(doubled(RETRY_MS, self.failed, MOST_RETRY_MS));
        for worker in accused {
            *self.accused.entry(worker.clone()).or_default() += 1;
        }
    }

    /// A worker's part of the next collective stands, or it has none.
    fn next_ready(&mut self, cx: &mut Context<'_>, worker: &WorkerRef, attempt: Attempt) {
        let Some(planning) = &mut self.planning else {
            return tracing::info!(%worker, %attempt, "NextReady not used: nothing is prepared");
        };
        match planning.on_ready(worker, attempt) {
            Ok(None) => {}
            Ok(Some(command)) => cx.decide(command),
            Err(stale) => return tracing::info!(%stale, "answer not used"),
        }
        cx.mark();
    }

    /// A worker trains in a generation.
    fn entered(&mut self, cx: &mut Context<'_>, by: Fence, start: StepIndex) {
        let membership = cx.job.membership(by.generation);
        if membership.is_none_or(|(attempt, _)| attempt != by.attempt) {
            return tracing::info!(worker = %by.worker, generation = %by.generation, "begin of an unknown generation is not used");
        }
        let entered = (by.worker.incarnation, by.generation);
        self.entered.insert(by.worker.worker, entered);
        *cx.attention = true;
        cx.ensure_started(&by.worker, by.generation);
        begin_planned(cx, by, start);
    }
}

impl LiveJob {
    pub(super) fn switch_reported(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        report: SwitchReport,
    ) {
        let by = |generation, attempt| Fence {
            worker: worker.clone(),
            generation,
            attempt,
        };
        match report {
            SwitchReport::NextReady { attempt } => self.switch.next_ready(cx, worker, attempt),
            SwitchReport::Entered {
                generation,
                attempt,
                start,
            } => self.switch.entered(cx, by(generation, attempt), start),
            SwitchReport::Left {
                generation,
                attempt,
                position,
            } => {
                // The others went over without it.
                let step = position.step;
                tracing::info!(%worker, %generation, %step, "a worker left its group");
                cx.mark();
                begin_planned(cx, by(generation, attempt), step);
            }
        }
    }

    /// Begins to prepare the next generation if another one is better, and nothing is in its way.
    pub(super) fn plan(&mut self, cx: &mut Context<'_>, crew: &WorkerSet) {
        let Some(next) = self.next_members(cx, crew) else {
            return;
        };
        let attempt = cx.leadership.next_attempt();
        let planning = SwitchAttempt::new(attempt, cx.job, &self.candidates(cx, &next), cx.now);
        let succession = Arc::new(planning.next_generation().clone());
        let concerned: Vec<WorkerRef> = planning.participants().cloned().collect();
        tracing::info!(job = %cx.job.id, %attempt, members = next.len(), "prepares the next generation");
        self.switch.planning = Some(planning);
        cx.mark();
        let uses_job_key = cx.have_tokens(next.iter());
        for worker in concerned {
            let succession = Arc::clone(&succession);
            let directive = WorkerDirective::PrepareNext {
                attempt,
                succession,
                uses_job_key,
            };
            self.tell(cx, &worker, directive);
        }
    }

    /// Who should be in the next generation, if there should be one now.
    fn next_members(&mut self, cx: &Context<'_>, crew: &WorkerSet) -> Option<Vec<WorkerRef>> {
        let job = cx.job;
        let is_whole = crew.lost.is_empty() && crew.absent.is_empty();
        let is_ending = !self.ending.trained().is_empty() || self.is_in_trouble();
        let is_forming = self.attempts.current().is_some() || self.switch.planning.is_some();
        let runs = job.members().next().is_some() && self.recovery.broken().is_none();
        if !is_whole || is_ending || is_forming || !runs || !self.switch.is_settled(job) {
            return None;
        }
        let next = next_workers(job, crew, |worker| leaves(cx, worker));
        let is_urgent = job.members().any(|member| leaves(cx, &member.worker));
        let members = &job.newest_generation()?.members;
        let division = self.activities.better_division(members, cx.now);
        let same = || members.iter().map(|member| member.worker.clone()).collect();
        let next = next.or_else(|| division.is_some().then(same));
        let switch = &mut self.switch;
        let Some(next) = next else {
            switch.gathering_since = None;
            return None;
        };
        // All that come at about the same time come in together. Who leaves waits only where nobody would stay.
        let may_wait = !crew.loading.is_empty() && (!is_urgent || next.is_empty());
        let since = *switch.gathering_since.get_or_insert(cx.now);
        let has_gathered = !may_wait || cx.now.ms_since(since) >= ms(cx.timings.gather);
        (has_gathered && cx.now >= switch.retry_at).then_some(next)
    }

    /// The collective of a plan could not be built, or broke before it was used.
    pub(super) fn plan_broken(
        &mut self,
        cx: &Context<'_>,
        worker: &WorkerRef,
        attempt: Attempt,
        reason: &str,
        unreachable: &[Rank],
    ) -> bool {
        let planning = self.switch.planning.as_ref();
        let Some(planning) = planning.filter(|planning| planning.attempt() == attempt) else {
            return false;
        };
        // What is proposed may be committed: then its members can't go over, and have to be stopped.
        if planning.is_complete() {
            self.recovery.breaks(reason.to_owned());
        }
        let accused = planning.suspects(worker, unreachable);
        self.switch.fail(&accused, cx.now);
        tracing::warn!(%worker, %attempt, reason, "the next generation could not be built");
        true
    }
}

/// Whether this worker is to leave its job in order.
fn leaves(cx: &Context<'_>, worker: &WorkerRef) -> bool {
    cx.cluster.leave_reason(worker).is_some()
}

/// Proposes that the planned generation began, if this is said of it.
fn begin_planned(cx: &mut Context<'_>, by: Fence, start: StepIndex) {
    let planned = cx.job.planned.as_ref();
    if planned.is_some_and(|planned| planned.number == by.generation) {
        let start = Some(start);
        cx.propose(Command::GenerationStarted { by, start });
    }
}

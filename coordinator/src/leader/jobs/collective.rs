//! What workers say about collectives that break, and what follows from it.

use convoy_common::ids::{Attempt, Generation, Rank, WorkerRef};
use convoy_state_machine::Command;
use convoy_state_machine::cause::Cause;
use convoy_state_machine::membership::Rollback;

use super::{Context, LiveJob};

impl LiveJob {
    /// A member's collective is broken, or could not be built. `generation` is the one that it was in then: 0 once it was stopped.
    pub(super) fn broken(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        (attempt, generation): (Attempt, Generation),
        reason: String,
        unreachable: &[Rank],
    ) {
        if !cx.outlives_workers() {
            return self.broken_for_good(cx, worker, attempt, reason, unreachable);
        }
        if self.plan_broken(cx, worker, attempt, &reason, unreachable) {
            return cx.changed();
        }
        if let Some(forming) = self.attempts.current() {
            if forming.attempt() != attempt {
                return tracing::info!(%worker, given = %attempt, reason, "a collective of another attempt broke");
            }
            tracing::warn!(%worker, %attempt, reason, "an attempt failed");
            self.count_break(cx, attempt, &reason);
            return self.attempt_failed(cx, attempt, unreachable);
        }
        let job = cx.job;
        let planned = job.planned.as_ref();
        let is_planned = planned.is_some_and(|planned| planned.attempt == attempt);
        // Who could not complete the last step of a group that everyone leaves has nothing to save: the others would wait for it.
        let is_saving = job.saving_attempt() == Some(attempt);
        if job.current_attempt() == attempt || is_planned || is_saving {
            tracing::warn!(%worker, %attempt, reason, "the collective broke");
            self.count_break(cx, attempt, &reason);
            self.recovery.breaks(reason);
            cx.changed();
        } else if generation != Generation::default()
            && self.switch.has_entered(worker, job.current_generation())
        {
            tracing::info!(%worker, %attempt, reason, "a collective that was to follow broke");
        } else {
            self.speaks_of_the_past(cx, worker, attempt);
        }
    }

    /// Fails the job if its group keeps breaking.
    pub(super) fn count_break(&mut self, cx: &mut Context<'_>, attempt: Attempt, reason: &str) {
        let group_state = self.group_state(cx.job, cx.sessions);
        if let Some(failure) = self.breaks.broke(group_state, attempt, reason, cx.now) {
            self.note(cx, Cause::CoordinatorDecision(failure));
        }
    }

    /// As [`Self::broken`], where the job fails with its first worker: somebody's end will explain it.
    fn broken_for_good(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        attempt: Attempt,
        reason: String,
        unreachable: &[Rank],
    ) {
        let forming = self.attempts.current();
        let current = cx.job.current_attempt();
        if forming.is_some_and(|forming| forming.attempt() == attempt) || current == attempt {
            let member = |rank: &Rank| Some(forming?.member(*rank)?.worker);
            let cause = Cause::Broken {
                worker: worker.worker,
                reason,
                unreachable: unreachable.iter().filter_map(member).collect(),
            };
            self.note(cx, cause);
        } else {
            tracing::info!(%worker, given = %attempt, %current, reason, "a collective of another attempt broke");
        }
    }

    /// The attempt that is going on failed although all are heard. Who could not be reached stands in the state: whoever leads next
    /// goes on from there.
    fn attempt_failed(&mut self, cx: &mut Context<'_>, attempt: Attempt, unreachable: &[Rank]) {
        let Some(forming) = self.attempts.drop_current() else {
            return;
        };
        let accused = unreachable.iter().filter_map(|rank| forming.member(*rank));
        let accused = accused.map(|member| member.worker).collect();
        self.recovery.attempt_failed(cx);
        let job = cx.job.id.clone();
        cx.propose(Command::AttemptFailed {
            job,
            attempt,
            suspected: accused,
        });
        cx.changed();
    }

    /// A worker speaks of an attempt that nobody leads, as that of a leader who is gone. A member that was stopped for a newer
    /// attempt than the newest that was committed has left its generation, and will not go on in it.
    pub(super) fn speaks_of_the_past(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        attempt: Attempt,
    ) {
        tracing::info!(%worker, %attempt, "no such attempt is going on");
        let mut members = cx.job.last_members();
        let has_left =
            attempt > cx.job.newest_attempt() && members.any(|member| member.worker == *worker);
        if has_left && cx.outlives_workers() {
            let reason = format!("its members were stopped for attempt {attempt}");
            self.recovery.breaks(reason);
            cx.changed();
        }
    }

    /// Proposes to go back to a checkpoint, or to the job's beginning.
    pub(super) fn go_back(&mut self, cx: &mut Context<'_>, attempt: Attempt, back: Rollback) {
        let Rollback { checkpoint, reason } = back;
        let job = cx.job;
        tracing::warn!(job = %job.id, reason, "goes back");
        let newest = job.newest_generation();
        let is_there = newest.is_some_and(|newest| {
            newest.restored.is_some() && newest.start == checkpoint.unwrap_or_default()
        });
        if is_there {
            // To go there again and again would never end.
            let text = format!("the job is where it should go back to, and can't go on: {reason}");
            return self.note(cx, Cause::CoordinatorDecision(text));
        }
        cx.decide(Command::RestoreFrom {
            job: job.id.clone(),
            current: job.current_generation(),
            attempt,
            checkpoint,
            reason,
        });
    }

    /// A worker said why it can't go on, and is about to end. Where the job goes on without it, another try makes no sense once all members
    /// say so.
    pub(super) fn worker_failed(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        reason: String,
    ) {
        tracing::warn!(%worker, reason, "a worker failed");
        if !cx.outlives_workers() || self.recovery.worker_failed(cx.job, worker) {
            let worker = worker.worker;
            self.note(cx, Cause::Failed { worker, reason });
        }
    }
}

//! Detects a group of workers whose collective (the connections over which they reduce gradients)
//! breaks repeatedly although no worker is lost. The group is re-formed with exponential backoff,
//! and eventually the job fails. A new leader restarts the count.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{Attempt, StepIndex, WorkerRef};
use convoy_state_machine::job::Job;
use convoy_state_machine::records::Progress;
use convoy_state_machine::time::{MonotonicTime, Seconds};

use super::losses::MIN_STALL_MS;
use super::recovery::backoff_ms;
use crate::leader::sessions::Sessions;

/// The first breaks are retried at once. A single lost worker may break both the running group and
/// the next attempt to form one before its loss is known, and that recovery must not be delayed.
const BREAKS_WITHOUT_BACKOFF: u32 = 2;
/// The first delay before the group is re-formed. It doubles with each further break.
const INITIAL_BACKOFF_MS: u64 = 100;
/// Bounds how long a job idles after the network recovers.
const MAX_BACKOFF_MS: u64 = 5_000;
/// This many breaks fail the job, if they span at least [`MIN_STALL_MS`].
const MAX_BREAKS: u32 = 10;
/// The number of reasons stored per break. More than one, because the first may come from a
/// neighbour that only saw its connection close.
const MAX_REASONS: usize = 3;

/// The breaks since the job last made progress or its workers changed.
#[derive(Debug, Default)]
pub(super) struct BreakTracker {
    streak: Option<Streak>,
}

/// Consecutive breaks of the same workers at the same step.
#[derive(Debug)]
struct Streak {
    group_state: GroupState,
    count: u32,
    first_at: MonotonicTime,
    last_at: MonotonicTime,
    /// The latest attempt that broke.
    attempt: Attempt,
    /// The reasons reported so far for the latest break.
    reasons: Vec<String>,
    /// The reasons for the previous break. Users see these, because they are complete.
    previous_reasons: Vec<String>,
}

/// A job's step and workers. A change in either ends a streak.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct GroupState {
    step: StepIndex,
    /// Only workers that have loaded the job, so a replacement that fails to load changes nothing.
    workers: Vec<WorkerRef>,
}

impl GroupState {
    pub(super) fn new(job: &Job, sessions: &Sessions, progress: Option<&Progress>) -> Self {
        let start = job.newest_generation().map(|newest| newest.start);
        let reported = progress.map(|progress| progress.position.step);
        Self {
            step: start.max(reported).unwrap_or_default(),
            workers: job
                .live_workers()
                .filter(|worker| sessions.is_present(worker))
                .collect(),
        }
    }
}

impl BreakTracker {
    /// Counts a break. Returns why the job fails, if it does.
    pub(super) fn record(
        &mut self,
        group_state: impl Fn() -> GroupState,
        attempt: Attempt,
        reason: &str,
        now: MonotonicTime,
    ) -> Option<Diagnostic> {
        // `group_state` lists all workers, which is slow, so it is called only for the first report
        // of each break.
        // End the streak if this is another break, and the job's step or workers have changed.
        self.streak
            .take_if(|streak| attempt != streak.attempt && streak.group_state != group_state());
        let streak = self.streak.get_or_insert_with(|| Streak {
            group_state: group_state(),
            count: 1,
            first_at: now,
            last_at: now,
            attempt,
            reasons: Vec::new(),
            previous_reasons: Vec::new(),
        });
        // Several workers report the same break, so each attempt counts once.
        let is_new_break = attempt > streak.attempt;
        if is_new_break {
            streak.count += 1;
            streak.last_at = now;
            streak.attempt = attempt;
            streak.previous_reasons = std::mem::take(&mut streak.reasons);
        }
        let reasons = &mut streak.reasons;
        if reasons.len() < MAX_REASONS && reasons.iter().all(|existing| existing != reason) {
            reasons.push(reason.to_owned());
        }
        let elapsed_ms = now.ms_since(streak.first_at);
        let is_persistent = streak.count >= MAX_BREAKS && elapsed_ms >= MIN_STALL_MS;
        (is_new_break && is_persistent).then(|| {
            let headline = format!(
                "{}. This continued for {}, although no worker was lost",
                streak.describe(),
                Seconds { ms: elapsed_ms }
            );
            Diagnostic::error(Code::GROUP_BROKEN, headline).hint(
                "check the workers' logs, test the network between their nodes with `convoy \
                 doctor`, then resume the job",
            )
        })
    }

    /// Adds a reason that is more than a closed connection to the latest break, if that was in
    /// `attempt`. If there are too many reasons, it replaces the last.
    pub(super) fn add_cause(&mut self, attempt: Attempt, reason: &str) {
        let streak = self
            .streak
            .as_mut()
            .filter(|streak| streak.attempt == attempt);
        if let Some(Streak { reasons, .. }) = streak
            && reasons.iter().all(|existing| existing != reason)
        {
            reasons.truncate(MAX_REASONS - 1);
            reasons.push(reason.to_owned());
        }
    }

    /// Whether the next attempt has to wait.
    pub(super) fn is_backing_off(
        &self,
        group_state: impl FnOnce() -> GroupState,
        now: MonotonicTime,
    ) -> bool {
        self.repeated(group_state).is_some_and(|streak| {
            // The second argument is the number of doublings: 0 for the first break with a delay.
            let delay_ms = backoff_ms(
                INITIAL_BACKOFF_MS,
                streak.count - BREAKS_WITHOUT_BACKOFF - 1,
                MAX_BACKOFF_MS,
            );
            now.ms_since(streak.last_at) < delay_ms
        })
    }

    /// A message for job views, while the group keeps breaking.
    pub(super) fn describe(&self, group_state: impl FnOnce() -> GroupState) -> Option<String> {
        self.repeated(group_state).map(Streak::describe)
    }

    /// The streak, if it is long enough for backoff and the group hasn't changed since.
    fn repeated(&self, group_state: impl FnOnce() -> GroupState) -> Option<&Streak> {
        let streak = self.streak.as_ref();
        streak.filter(|streak| {
            streak.count > BREAKS_WITHOUT_BACKOFF && streak.group_state == group_state()
        })
    }
}

impl Streak {
    fn describe(&self) -> String {
        let (count, step) = (self.count, self.group_state.step);
        let reason = self.previous_reasons.join("; ");
        format!(
            "communication between workers failed {count} times in a row after step {step}: {reason}"
        )
    }
}

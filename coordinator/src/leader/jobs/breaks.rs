//! A group whose collective breaks again and again although no member is lost: it is formed ever
//! more slowly, and then the job fails. A new leader counts from the start.

use convoy_common::ids::{Attempt, StepIndex, WorkerRef};
use convoy_state_machine::job::Job;
use convoy_state_machine::records::Progress;
use convoy_state_machine::time::{MonotonicTime, Seconds};

use super::deaths::MIN_STALL_MS;
use super::recovery::doubled;
use crate::leader::sessions::Sessions;

/// A lost worker may break the running group and the next attempt before its loss is known, and
/// recovery from that must not wait.
const FREE_BREAKS: u32 = 2;
/// The first pause; doubled with each break.
const PAUSE_MS: u64 = 100;
/// Bounds how long a job idles after a network is mended.
const MAX_PAUSE_MS: u64 = 5_000;
/// Breaks that fail the job, if they go on for [`MIN_STALL_MS`].
const MAX_BREAKS: u32 = 10;
/// Reports of one break that are kept. The first may be that of a neighbour, which only saw its
/// connection close.
const MAX_REASONS: usize = 3;

/// The breaks since the job last got further or its workers changed.
#[derive(Debug, Default)]
pub(super) struct BreakWatch(Option<Streak>);

#[derive(Debug)]
struct Streak {
    group_state: GroupState,
    count: u32,
    first: MonotonicTime,
    last: MonotonicTime,
    /// The newest that broke.
    attempt: Attempt,
    /// What its members have reported so far.
    reasons: Vec<String>,
    /// The same of the break before, which all have reported. These are shown.
    earlier_reasons: Vec<String>,
}

/// Where a job stands, and with whom.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct GroupState {
    step: StepIndex,
    /// Those that have loaded the job: a replacement that never gets so far changes nothing.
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

impl BreakWatch {
    /// Counts a break. Returns why the job fails, if it does.
    pub(super) fn broke(
        &mut self,
        group_state: GroupState,
        attempt: Attempt,
        reason: &str,
        now: MonotonicTime,
    ) -> Option<String> {
        self.0.take_if(|streak| streak.group_state != group_state);
        let streak = self.0.get_or_insert(Streak {
            group_state,
            count: 1,
            first: now,
            last: now,
            attempt,
            reasons: Vec::new(),
            earlier_reasons: Vec::new(),
        });
        let is_new = attempt > streak.attempt;
        if is_new {
            (streak.count, streak.last, streak.attempt) = (streak.count + 1, now, attempt);
            streak.earlier_reasons = std::mem::take(&mut streak.reasons);
        }
        let reasons = &mut streak.reasons;
        if reasons.len() < MAX_REASONS && reasons.iter().all(|known| known != reason) {
            reasons.push(reason.to_owned());
        }
        let ms = now.ms_since(streak.first);
        (is_new && streak.count >= MAX_BREAKS && ms >= MIN_STALL_MS).then(|| {
            format!(
                "{}; that went on for {}, and no worker was lost: check the workers' logs and the network between their nodes (`convoy doctor`), then resume the job",
                streak.describe(),
                Seconds { ms }
            )
        })
    }

    /// Whether the next attempt has to wait.
    pub(super) fn is_pausing(
        &self,
        group_state: impl FnOnce() -> GroupState,
        now: MonotonicTime,
    ) -> bool {
        self.repeated(group_state).is_some_and(|streak| {
            let pause_ms = doubled(PAUSE_MS, streak.count - FREE_BREAKS - 1, MAX_PAUSE_MS);
            now.ms_since(streak.last) < pause_ms
        })
    }

    /// For views, while the group keeps breaking.
    pub(super) fn describe(&self, group_state: impl FnOnce() -> GroupState) -> Option<String> {
        self.repeated(group_state).map(Streak::describe)
    }

    fn repeated(&self, group_state: impl FnOnce() -> GroupState) -> Option<&Streak> {
        let streak = self.0.as_ref();
        streak.filter(|streak| streak.count > FREE_BREAKS && streak.group_state == group_state())
    }
}

impl Streak {
    fn describe(&self) -> String {
        let (count, step) = (self.count, self.group_state.step);
        let reason = self.earlier_reasons.join("; ");
        format!("the group broke {count} times in a row after step {step}: {reason}")
    }
}

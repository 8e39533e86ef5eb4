//! Adjusts the status of a stalled job (one that makes no progress), so that it doesn't show the
//! outdated figures that its workers last reported.

use convoy_common::goodput::Goodput;

use super::{Capacity, LiveState};
use crate::job::Job;

/// A job that makes no progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StallView {
    /// One sentence that says for how long the job has been stalled, and at which line of code.
    pub reason: String,
    /// The workers' stack traces from when the stall was noticed, grouped. May be empty.
    pub stacks: String,
    pub seconds: u64,
}

/// The job's current stall, if any. A job that has ended or is queued again has none, since the
/// leader no longer updates its stall.
pub(super) fn current<'a>(job: &Job, live: LiveState<'a>) -> Option<&'a StallView> {
    live.stall
        .filter(|_| !job.phase.is_over() && job.live_entries().next().is_some())
}

/// Whether the job is stalled, or can't continue until replacements have started.
pub(super) fn has_no_speed(job: &Job, live: LiveState<'_>) -> bool {
    current(job, live).is_some() || job.awaits_replacements()
}

pub(super) fn capacity(job: &Job, live: LiveState<'_>) -> Option<Capacity> {
    let mut capacity = Capacity::new(job)?;
    if current(job, live).is_some() {
        capacity.speed = 0.0;
        capacity.speed_after_loss = 0.0;
    }
    Some(capacity)
}

/// The job's time breakdown. Workers report their time only after a step, so the duration of a
/// stall is added here, as waiting time.
pub(super) fn goodput(job: &Job, live: LiveState<'_>) -> Option<Goodput> {
    let mut goodput = job.goodput(live.progress)?;
    let seconds = current(job, live).map_or(0.0, |stall| stall.seconds as f64);
    if seconds > 0.0 {
        // The useful time stays the same while the wall time grows, so its share shrinks.
        let reported_share = goodput.wall_seconds / (goodput.wall_seconds + seconds);
        goodput.share = goodput.share.map(|share| share * reported_share);
        goodput.wall_seconds += seconds;
        goodput.waiting_seconds += seconds;
    }
    Some(goodput)
}

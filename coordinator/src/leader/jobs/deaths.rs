//! When a job fails because its members die again and again: see [`convoy_state_machine::deaths`].

use convoy_common::ids::StepIndex;
use convoy_state_machine::time::MonotonicTime;

use super::Context;

/// A burst of losses, as when a rack goes down node by node, fails no job: deaths of other causes
/// than memory have to go on for so long without new progress.
pub(super) const MIN_STALL_MS: u64 = 60_000;

/// What a leader has seen of a job's deaths.
#[derive(Debug, Default)]
pub(super) struct DeathWatch(Option<Stall>);

#[derive(Debug)]
struct Stall {
    /// The furthest step and the newest checkpoint, which did not change since.
    at: (StepIndex, StepIndex),
    since: MonotonicTime,
    /// Deaths that were judged already.
    count: u32,
}

impl DeathWatch {
    /// Why the job fails, if it does. Only a new death fails it: it may be catching up meanwhile.
    pub(super) fn failure(&mut self, cx: &Context<'_>) -> Option<String> {
        let Some(deaths) = cx.job.losses_without_progress() else {
            self.0 = None;
            return None;
        };
        let at = (deaths.furthest, deaths.checkpoint);
        self.0.take_if(|stall| stall.at != at);
        let stall = self.0.get_or_insert(Stall {
            at,
            since: cx.now,
            count: deaths.count,
        });
        let is_new = std::mem::replace(&mut stall.count, deaths.count) < deaths.count;
        let is_lasting = cx.now.ms_since(stall.since) >= MIN_STALL_MS;
        let of_any_cause = || deaths.failure(&cx.job.id).filter(|_| is_new && is_lasting);
        deaths.memory_failure(cx.job).or_else(of_any_cause)
    }
}

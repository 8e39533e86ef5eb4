//! Decides when a job fails because it keeps losing workers without making progress. See
//! [`convoy_state_machine::member_losses`].

use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::StepIndex;
use convoy_state_machine::time::MonotonicTime;

use super::JobContext;

/// Workers must keep being lost for this long without progress before the job fails, so that a
/// burst, such as a rack going down node by node, doesn't fail it. This delay doesn't apply to
/// workers that ran out of memory.
pub(super) const MIN_STALL_MS: u64 = 60_000;

/// The job's current period without progress, as this leader has observed it.
#[derive(Debug, Default)]
pub(super) struct LossTracker {
    stall: Option<Stall>,
}

#[derive(Debug)]
struct Stall {
    /// The furthest step and the newest checkpoint, both unchanged during the stall.
    progress: (StepIndex, StepIndex),
    since: MonotonicTime,
    /// The number of losses already considered.
    count: u32,
}

impl LossTracker {
    /// The reason to fail the job, if there is one. Unless workers ran out of memory, the job fails
    /// only at the moment that another worker is lost, because between losses it may still be
    /// catching up.
    pub(super) fn failure(&mut self, cx: &JobContext<'_>) -> Option<Diagnostic> {
        let Some(losses) = cx.job.losses_without_progress() else {
            self.stall = None;
            return None;
        };
        let progress = (losses.furthest, losses.checkpoint);
        // Any progress ends the stall, and a new one starts now.
        self.stall.take_if(|stall| stall.progress != progress);
        let stall = self.stall.get_or_insert(Stall {
            progress,
            since: cx.now,
            count: losses.count,
        });
        let is_new_loss = losses.count > stall.count;
        stall.count = losses.count;
        let is_lasting = cx.now.ms_since(stall.since) >= MIN_STALL_MS;
        let other_failure = || {
            losses
                .failure(&cx.job.id)
                .filter(|_| is_new_loss && is_lasting)
        };
        losses.memory_failure(cx.job).or_else(other_failure)
    }
}

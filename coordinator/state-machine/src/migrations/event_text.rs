//! The event messages that `apply` stores while the cluster version is below `STRUCTURED_EVENTS`.
//!
//! **Invariant:** this wording never changes, because all builds must replay an old journal to the
//! same state.

use crate::event::{EventSubject, Fact, message};
use crate::text::pluralize;
use crate::worker_set::format_all_workers;

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other facts have their original wording, or need a newer cluster version"
)]
pub(crate) fn describe(fact: &Fact, subject: &EventSubject) -> String {
    let job = subject.job.as_ref().map_or("", |job| job.as_str());
    let generation = subject.generation.unwrap_or_default();
    let step = subject.step.unwrap_or_default();
    match fact {
        Fact::JobSubmitted { workers } => {
            let workers = pluralize(*workers, "worker");
            format!("job {job} was submitted for {workers}")
        }
        Fact::JobPlaced { slots } => format!("job {job} got {}", pluralize(*slots, "slot")),
        Fact::JobRestored { reason } if step.0 == 0 => {
            format!("job {job} starts again from step 0: {reason}")
        }
        Fact::JobRestored { reason } => {
            format!("job {job} goes back to the checkpoint of step {step}: {reason}")
        }
        Fact::GenerationPlanned { workers: 0, .. } => {
            format!("all workers are leaving: generation {generation} begins once others are there")
        }
        Fact::GenerationPlanned { workers, spares } => {
            let workers = message::format_size(*workers, *spares);
            format!("generation {generation} will follow without a pause: {workers}")
        }
        Fact::GenerationStarted { workers: 1.. } => {
            format!("generation {generation} trains from step {step}")
        }
        Fact::VersionChanged { version } => {
            format!("all coordinators support cluster version {version}, which is in use now")
        }
        _ => message::describe(fact, subject, format_all_workers),
    }
}

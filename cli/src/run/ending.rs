//! How a run ended.

use convoy_cli::Interrupt;
use convoy_common::summary::Outcome;
use convoy_proto::v1;

/// How a run ended.
pub(crate) struct Ending {
    /// The job as it was seen last.
    pub(crate) view: v1::JobView,
    /// How.
    pub(crate) outcome: Outcome,
    /// The first line is a sentence, the others are the last lines of a log.
    pub(crate) reason: String,
    /// What the audit of a finished job came to, in one sentence.
    pub(crate) audit: Option<String>,
    /// Who asked for it, if someone did.
    pub(crate) interrupt: Option<Interrupt>,
    /// It ended for this process, and may go on for others.
    pub(crate) is_local: bool,
}

impl Ending {
    /// Of a node that leaves before it has seen the job.
    pub(super) fn before_start(interrupt: Interrupt) -> Self {
        Self {
            view: v1::JobView::default(),
            outcome: Outcome::Interrupted,
            reason: interrupt.reason().to_owned(),
            audit: None,
            interrupt: Some(interrupt),
            is_local: true,
        }
    }

    /// Whether nothing more can come of the job. One that failed after it began to train has a state to go on from.
    pub(crate) fn is_final(&self) -> bool {
        match self.outcome {
            Outcome::Finished | Outcome::Cancelled => true,
            Outcome::Failed => outcome(&self.view).is_some() && self.view.generation == 0,
            Outcome::Interrupted => false,
        }
    }
}

/// What `--resume` does for a job that its run left.
pub(super) fn how_it_goes_on(view: &v1::JobView) -> String {
    match view.checkpoints.last() {
        Some(newest) => format!(
            "the same command with --resume continues after step {}",
            newest.step
        ),
        None => "the same command with --resume begins again, as there is no checkpoint".to_owned(),
    }
}

/// How the job ended, if it has.
pub(super) fn outcome(view: &v1::JobView) -> Option<Outcome> {
    match view.state() {
        v1::JobState::Finished => Some(Outcome::Finished),
        v1::JobState::Failed => Some(Outcome::Failed),
        v1::JobState::Cancelled => Some(Outcome::Cancelled),
        v1::JobState::Unspecified
        | v1::JobState::Waiting
        | v1::JobState::Forming
        | v1::JobState::Training
        | v1::JobState::Paused => None,
    }
}

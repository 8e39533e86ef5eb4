//! The result of following a job in `convoy run` or `convoy submit --wait`.

use std::fmt::Display;

use convoy_cli::summary::Outcome;
use convoy_cli::{Interrupt, script_failure};
use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_common::spec::JobSpec;
use convoy_proto::v1;

pub(crate) struct RunResult {
    /// The last known state of the job.
    pub(crate) view: v1::JobView,
    pub(crate) outcome: Outcome,
    /// Why the run ended.
    pub(crate) diagnostic: Diagnostic,
    /// How to debug and continue a failed script. They are no part of the summary's `reason`.
    pub(crate) script_hints: Vec<String>,
    /// The one-sentence audit verdict of a finished job.
    pub(crate) audit: Option<String>,
    /// The interrupt that stopped the run, if any.
    pub(crate) interrupt: Option<Interrupt>,
    /// A spot notice, on this node or another, stopped the run before it had finished.
    pub(crate) is_spot_notice: bool,
    /// The run ended only for this process; the job may continue on other nodes.
    pub(crate) is_node_only: bool,
}

impl RunResult {
    /// The result for a node that was interrupted before it saw the job.
    pub(super) fn before_start(interrupt: Interrupt) -> Self {
        Self {
            view: v1::JobView::default(),
            outcome: Outcome::Interrupted,
            diagnostic: interrupted(interrupt.reason()),
            script_hints: Vec::new(),
            audit: None,
            interrupt: Some(interrupt),
            is_spot_notice: false,
            is_node_only: true,
        }
    }

    /// If the job's script has failed, adds hints on how to continue.
    pub(super) fn add_script_hints(&mut self, spec: &JobSpec, is_local: bool) {
        self.script_hints = script_failure::hints(&self.view, spec, is_local);
    }

    pub(super) fn with_all_hints(&self) -> Diagnostic {
        self.diagnostic.clone().hints(&self.script_hints)
    }

    /// Whether the job can't be resumed. A job that failed after training started still can.
    pub(crate) fn is_final(&self) -> bool {
        match self.outcome {
            Outcome::Finished | Outcome::Cancelled => true,
            // The job continued from a bucket but never trained. The bucket still has all its
            // state, and the next attempt must be a new job, so that it picks up any changes to the
            // code.
            Outcome::Failed if self.view.is_untrained_continuation => !self.is_node_only,
            // The job itself failed, rather than this process, and it never trained.
            Outcome::Failed => outcome(&self.view).is_some() && self.view.generation == 0,
            Outcome::Interrupted => false,
        }
    }
}

/// The diagnostic of a run that was asked to stop.
pub(super) fn interrupted(reason: impl Display) -> Diagnostic {
    Diagnostic::new(Severity::Note, Code::INTERRUPTED, reason)
}

/// Describes where `--resume` would continue the job.
pub(super) fn resume_hint(view: &v1::JobView) -> String {
    match view.checkpoints.last() {
        Some(newest) => format!("rerun with --resume to continue after step {}", newest.step),
        None => "no checkpoint was saved, so --resume will start from the beginning".to_owned(),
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
        | v1::JobState::Paused
        | v1::JobState::Running => None,
    }
}

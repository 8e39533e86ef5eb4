//! The phases of a job, from submission to its end.

use std::fmt;

use convoy_common::ids::StepIndex;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobPhase {
    /// The job has no slots yet; see [`crate::scheduler`].
    Waiting,
    /// The workers have slots, but have not formed a generation (a group that trains together) yet.
    /// A job that runs an arbitrary command never forms one, so it stays in this phase while it
    /// runs.
    Forming,
    /// A generation is committed.
    Training,
    /// Every step, evaluation and checkpoint is done.
    Finished {
        /// The last evaluation, if there was one.
        evaluation: Option<StepIndex>,
        /// The final checkpoint.
        checkpoint: StepIndex,
    },
    Failed {
        /// A one-sentence summary, possibly followed by the last log lines of a crashed worker.
        reason: String,
    },
    Cancelled {
        reason: String,
    },
}

impl JobPhase {
    /// Whether the job has finished, failed or been cancelled.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.name().is_over()
    }

    /// The phase without its details.
    #[must_use]
    pub fn name(&self) -> PhaseName {
        match self {
            Self::Waiting => PhaseName::Waiting,
            Self::Forming => PhaseName::Forming,
            Self::Training => PhaseName::Training,
            Self::Finished { .. } => PhaseName::Finished,
            Self::Failed { .. } => PhaseName::Failed,
            Self::Cancelled { .. } => PhaseName::Cancelled,
        }
    }
}

impl fmt::Display for JobPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name().fmt(f)
    }
}

/// A [`JobPhase`] without its details, or `Paused`, which can apply in any open phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum PhaseName {
    Waiting,
    Forming,
    Training,
    Finished,
    Failed,
    Cancelled,
    Paused,
    /// The job runs an arbitrary command, and all of its workers have started.
    Running,
}

impl PhaseName {
    /// See [`JobPhase::is_over`].
    #[must_use]
    pub fn is_over(self) -> bool {
        match self {
            Self::Waiting | Self::Forming | Self::Training | Self::Paused | Self::Running => false,
            Self::Finished | Self::Failed | Self::Cancelled => true,
        }
    }
}

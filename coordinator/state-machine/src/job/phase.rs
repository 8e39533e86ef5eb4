//! Where a job stands, from its submission to its end.

use std::fmt;

use convoy_common::ids::StepIndex;
use serde::{Deserialize, Serialize};

/// Where a job stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobPhase {
    /// It has no worker slots yet; [`crate::scheduler`] says why.
    Waiting,
    /// Its workers have slots and no generation yet.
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
    /// It can't go on.
    Failed {
        /// The first line is one sentence; further lines are the last ones of a dead worker's log.
        reason: String,
    },
    /// Someone ended it.
    Cancelled {
        /// Who or why.
        reason: String,
    },
}

impl JobPhase {
    /// Whether the job is over: nothing about it changes any more.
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

/// A [`JobPhase`] without its details, or that the job was paused in whichever it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "said by JobPhase")]
pub enum PhaseName {
    Waiting,
    Forming,
    Training,
    Finished,
    Failed,
    Cancelled,
    Paused,
}

impl PhaseName {
    /// See [`JobPhase::is_over`].
    #[must_use]
    pub fn is_over(self) -> bool {
        match self {
            Self::Waiting | Self::Forming | Self::Training | Self::Paused => false,
            Self::Finished | Self::Failed | Self::Cancelled => true,
        }
    }
}

impl fmt::Display for PhaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Waiting => "waiting",
            Self::Forming => "forming",
            Self::Training => "training",
            Self::Finished => "finished",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Paused => "paused",
        })
    }
}

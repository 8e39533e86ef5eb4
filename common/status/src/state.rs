//! Where a job stands, in one word.

use std::fmt;

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Where a job stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobState {
    /// A newer coordinator says something that this build does not know.
    Unknown,
    /// It has no slots yet, or too few workers to go on.
    Waiting,
    /// Its workers start, and come together for the first time.
    Forming,
    /// It has a generation; also while that is replaced by the next.
    Training,
    /// All of it is done.
    Finished,
    /// It could not go on.
    Failed,
    /// Somebody ended it.
    Cancelled,
    /// Its workers saved its state and left, until it is resumed.
    Paused,
}

impl JobState {
    /// Whether nothing about the job changes any more.
    #[must_use]
    pub fn is_over(self) -> bool {
        match self {
            Self::Unknown | Self::Waiting | Self::Forming | Self::Training | Self::Paused => false,
            Self::Finished | Self::Failed | Self::Cancelled => true,
        }
    }
}

impl From<v1::JobState> for JobState {
    fn from(state: v1::JobState) -> Self {
        match state {
            v1::JobState::Unspecified => Self::Unknown,
            v1::JobState::Waiting => Self::Waiting,
            v1::JobState::Forming => Self::Forming,
            v1::JobState::Training => Self::Training,
            v1::JobState::Finished => Self::Finished,
            v1::JobState::Failed => Self::Failed,
            v1::JobState::Cancelled => Self::Cancelled,
            v1::JobState::Paused => Self::Paused,
        }
    }
}

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Unknown => "unknown",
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

//! The lifecycle state of a job, as shown in the status API.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The lifecycle state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum JobState {
    /// A value from a newer version.
    Unknown,
    /// The job has no slots yet, or too few workers to continue.
    Waiting,
    /// The workers are starting and forming a group: the first, or one to replace lost workers.
    Forming,
    /// The job is training, or switching to a new set of workers.
    Training,
    /// All workers of a command have started.
    Running,
    /// The job completed successfully.
    Finished,
    /// The job could not continue.
    Failed,
    /// The job was cancelled.
    Cancelled,
    /// The workers saved the job's state and exited; the job can be resumed.
    Paused,
}

impl JobState {
    #[must_use]
    pub fn has_ended(self) -> bool {
        match self {
            Self::Unknown
            | Self::Waiting
            | Self::Forming
            | Self::Training
            | Self::Running
            | Self::Paused => false,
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
            v1::JobState::Running => Self::Running,
            v1::JobState::Finished => Self::Finished,
            v1::JobState::Failed => Self::Failed,
            v1::JobState::Cancelled => Self::Cancelled,
            v1::JobState::Paused => Self::Paused,
        }
    }
}

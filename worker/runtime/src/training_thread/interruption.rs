//! The errors that end a worker's training in its group.

use convoy_engine::EngineError;

use super::Event;
use super::checkpoint_writer::SaveError;
use super::group::JoinError;

/// Why training ended before the job did.
#[derive(Debug, thiserror::Error)]
pub(super) enum Interruption {
    #[error(transparent)]
    Training(#[from] EngineError),
    #[error(transparent)]
    Joining(Box<JoinError>),
    #[error(transparent)]
    Saving(#[from] SaveError),
}

impl From<JoinError> for Interruption {
    fn from(error: JoinError) -> Self {
        Self::Joining(Box::new(error))
    }
}

impl Interruption {
    /// Whether only the group failed, so that this worker can join another.
    pub(super) fn is_group_failure(&self) -> bool {
        match self {
            Self::Joining(error) => error.is_group_failure(),
            Self::Training(error) => error.is_group_failure(),
            Self::Saving(error) => matches!(error, SaveError::Interrupted(_)),
        }
    }
}

impl From<Interruption> for Event {
    fn from(error: Interruption) -> Self {
        match error {
            Interruption::Training(error) => error.into(),
            Interruption::Joining(error) => (*error).into(),
            Interruption::Saving(error) => error.into(),
        }
    }
}

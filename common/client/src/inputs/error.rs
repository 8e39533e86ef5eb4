//! Errors of calls to a node's input store, classified by whether a retry may help.

use convoy_inputs::InputError;
use tonic::{Code, Status};

#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// Trying again may help.
    #[error("{0}")]
    Unreachable(String),
    #[error("the node is busy serving other nodes")]
    Busy,
    /// The node's store is too small.
    #[error("{0}")]
    NoSpace(String),
    /// A permanent failure.
    #[error("{0}")]
    Rejected(String),
    /// A failure on this machine.
    #[error(transparent)]
    Local(#[from] InputError),
}

impl TransferError {
    /// Whether trying again may help.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::Busy)
    }
}

impl From<Status> for TransferError {
    fn from(status: Status) -> Self {
        let (code, message) = (status.code(), status.message().to_owned());
        if code == Code::Aborted {
            Self::Busy
        } else if code == Code::ResourceExhausted {
            Self::NoSpace(message)
        } else if [
            Code::FailedPrecondition,
            Code::InvalidArgument,
            Code::NotFound,
            Code::PermissionDenied,
        ]
        .contains(&code)
        {
            Self::Rejected(message)
        } else if code == Code::Unauthenticated {
            // Transient: the node may not know about a new user yet.
            Self::Unreachable(message)
        } else {
            Self::Unreachable(format!("the connection was lost: {message}"))
        }
    }
}

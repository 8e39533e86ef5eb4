//! Why a transfer failed, and whether to try again.

use convoy_inputs::InputError;
use tonic::{Code, Status};

/// Why a call to a store failed.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// Trying again may help.
    #[error("{0}")]
    Unreachable(String),
    /// The node serves too many others.
    #[error("it serves too many other nodes")]
    Busy,
    /// The node's store is too small.
    #[error("{0}")]
    NoRoom(String),
    /// The node would say the same again.
    #[error("{0}")]
    Refused(String),
    /// It failed on this machine.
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
            Self::NoRoom(message)
        } else if code == Code::Unimplemented {
            Self::Refused("its agent has no input store: upgrade it".to_owned())
        } else if [
            Code::FailedPrecondition,
            Code::InvalidArgument,
            Code::NotFound,
            Code::PermissionDenied,
        ]
        .contains(&code)
        {
            Self::Refused(message)
        } else if code == Code::Unauthenticated {
            // The node may not have heard of a new user yet.
            Self::Unreachable(message)
        } else {
            Self::Unreachable(format!("the connection broke: {message}"))
        }
    }
}

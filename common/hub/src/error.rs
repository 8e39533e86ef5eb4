//! Why weights can't be had.

use convoy_files::FileError;
use convoy_stores::StoreError;

/// A file of the hub can't be had.
#[derive(Debug, thiserror::Error)]
pub enum HubError {
    /// The address names no file.
    #[error("{reason}")]
    Address {
        /// What is wrong with it.
        reason: String,
    },
    /// Nothing may be downloaded.
    #[error(
        "{address} was never downloaded here, and HF_HUB_OFFLINE is set: unset it, or give the path of a file"
    )]
    Offline {
        /// As it was written.
        address: String,
    },
    /// The hub did not answer, also after retries.
    #[error(
        "{0}; where there is no network, run `convoy validate SPEC` on a machine with internet that shares this home folder, or download the file elsewhere and give its path"
    )]
    Unreachable(StoreError),
    /// There is no such repository, revision or file.
    #[error("{url} does not exist: check the names of the repository, the revision and the file")]
    Missing {
        /// What was asked for.
        url: String,
    },
    /// The hub denied the request, or the settings of this machine are wrong.
    #[error(transparent)]
    Store(StoreError),
    /// The receiver of the progress ended the download.
    #[error("the download was cancelled")]
    Cancelled,
    /// Another answer came.
    #[error("{url} can't be downloaded: {reason}")]
    Refused {
        /// What was asked for.
        url: String,
        /// What was wrong with the answer.
        reason: String,
    },
    /// The disk did not take it.
    #[error(transparent)]
    File(#[from] FileError),
}

impl From<StoreError> for HubError {
    fn from(error: StoreError) -> Self {
        if let StoreError::Missing { address: url } = error {
            return Self::Missing { url };
        }
        match matches!(error, StoreError::Unreachable { .. }) {
            true => Self::Unreachable(error),
            false => Self::Store(error),
        }
    }
}

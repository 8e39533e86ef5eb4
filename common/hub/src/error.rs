//! Errors of fetching weights from the Hugging Face Hub.

use convoy_files::FileError;
use convoy_stores::StoreError;

#[derive(Debug, thiserror::Error)]
pub enum HubError {
    /// The address does not identify a file.
    #[error("{reason}")]
    Address { reason: String },
    /// The file is not cached, and offline mode is on.
    #[error(
        "{address} is not in the local cache, and HF_HUB_OFFLINE is set; unset HF_HUB_OFFLINE, or give the \
         path of a local file"
    )]
    Offline { address: String },
    /// The Hub did not respond, even after retries.
    #[error(
        "{0}; if this machine is offline, run `convoy validate SPEC` on a machine with internet \
         access that shares this home folder, or download the file elsewhere and give its path"
    )]
    Unreachable(StoreError),
    /// There is no such repository, revision or file.
    #[error("{url} does not exist: check the names of the repository, the revision and the file")]
    Missing { url: String },
    /// The hub denied the request, or the settings of this machine are wrong.
    #[error(transparent)]
    Store(StoreError),
    /// The progress callback cancelled the download.
    #[error("the download was cancelled")]
    Cancelled,
    /// The metadata is incomplete, or the file is too large or fails verification.
    #[error("{url} can't be downloaded: {reason}")]
    InvalidResponse { url: String, reason: String },
    /// Writing to the cache failed.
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

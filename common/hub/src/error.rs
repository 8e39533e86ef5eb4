//! Errors of fetching weights from the Hugging Face Hub.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_files::FileError;
use convoy_stores::StoreError;

#[derive(Debug, thiserror::Error)]
#[error("{}", self.diagnostic())]
pub enum HubError {
    /// The address does not identify a file.
    Address { reason: String },
    /// The file is not cached, and offline mode is on.
    Offline { address: String },
    /// The Hub did not respond, even after retries.
    Unreachable(StoreError),
    /// There is no such repository, revision or file.
    Missing { url: String },
    /// The hub denied the request, or the settings of this machine are wrong.
    #[error(transparent)]
    Store(StoreError),
    /// The progress callback cancelled the download.
    Cancelled,
    /// The metadata is incomplete, or the file is too large or fails verification.
    InvalidResponse { url: String, reason: String },
    /// Writing to the cache failed.
    #[error(transparent)]
    File(#[from] FileError),
}

impl HubError {
    #[must_use]
    pub fn diagnostic(&self) -> Diagnostic {
        let error = |headline: String| Diagnostic::error(Code::REMOTE_STORE, headline);
        match self {
            Self::Address { reason } => Diagnostic::error(Code::INVALID_VALUE, reason),
            Self::Offline { address } => error(format!(
                "{address} is not in the local cache, and HF_HUB_OFFLINE is set"
            ))
            .hint("unset HF_HUB_OFFLINE, or give the path of a local file"),
            Self::Unreachable(source) => error(source.to_string()).hint(
                "if this machine is offline, run `convoy validate SPEC` on a machine with \
                 internet access that shares this home folder, or download the file elsewhere and \
                 give its path",
            ),
            Self::Missing { url } => error(format!("{url} does not exist"))
                .hint("check the names of the repository, the revision and the file"),
            Self::Store(source) => Diagnostic {
                code: Code::REMOTE_STORE,
                ..Diagnostic::from_error(source)
            },
            Self::Cancelled => Diagnostic::error(Code::OTHER, "the download was cancelled"),
            Self::InvalidResponse { url, reason } => {
                error(format!("{url} can't be downloaded: {reason}"))
            }
            Self::File(source) => Diagnostic::from_error(source),
        }
    }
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

//! Errors of reading files from buckets and web servers.

use std::io;
use std::time::Duration;

/// A file in a bucket or on a web server can't be read. Addresses are [redacted](crate::redacted).
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The address can't be parsed.
    #[error("{address} is not a valid bucket or web address: {reason}")]
    Address { address: String, reason: String },
    /// A variable or a configuration file of this machine is wrong.
    #[error("{address} can't be read with this machine's settings: {reason}")]
    Settings { address: String, reason: String },
    /// Web servers have no listings.
    #[error(
        "{address}: files on a web server can't be listed; give a manifest, or a shard pattern \
         such as train-{{0000..0127}}.tar"
    )]
    NotListable { address: String },
    /// The file or the bucket does not exist.
    #[error("{address}: there is no such file; check the address, and that this node may read it")]
    Missing { address: String },
    /// Access was denied. S3 also returns this for a missing file if the client may not list the
    /// bucket.
    #[error("{address}: access is denied: {reason}")]
    Forbidden {
        address: String,
        reason: String,
        /// Whether this kind of denial is often temporary, as with expired keys.
        is_temporary: bool,
    },
    /// Every attempt failed with a transient error.
    #[error("{address} can't be reached after {attempts} attempts: {reason}")]
    Unreachable {
        address: String,
        attempts: usize,
        reason: String,
    },
    /// The response is unusable, and a retry would not help.
    #[error("{address} can't be downloaded: {reason}")]
    InvalidResponse { address: String, reason: String },
    /// The file is no longer the requested version. Bytes already read must be discarded.
    #[error("{address} has changed: {difference}; restore it, or submit the job again")]
    Changed { address: String, difference: String },
    /// The store refused a write, or does not have the object afterwards.
    #[error("{address} can't be written: {reason}; check the bucket's policies and the endpoint")]
    NotStored { address: String, reason: String },
    /// Writing to the caller's sink failed.
    #[error("cannot store {address}: {source}")]
    Sink { address: String, source: io::Error },
    /// A file name escapes its folder.
    #[error("{name:?} is not a relative path inside the manifest's folder")]
    Name { name: String },
}

/// Why one attempt failed. [`AttemptError::into_error`] adds the address.
#[derive(Debug)]
pub(crate) enum AttemptError {
    /// Another attempt may succeed, after `wait` if the server asked for that.
    Transient {
        reason: String,
        wait: Option<Duration>,
    },
    /// This client has never received a response, so a wrong host or a missing network is more
    /// likely than a transient fault.
    NeverConnected(String),
    Settings(String),
    Missing,
    Forbidden(String),
    /// A denial that is often temporary: the keys have expired, or a CDN rejects the request.
    TemporaryDenial(String),
    /// The store lacks a feature that the request uses.
    NotImplemented(String),
    NotStored(String),
    InvalidResponse(String),
    Changed(String),
    Sink(io::Error),
}

impl AttemptError {
    pub(crate) fn transient(reason: impl Into<String>) -> Self {
        Self::Transient {
            reason: reason.into(),
            wait: None,
        }
    }

    pub(crate) fn into_error(self, address: &str, attempts: usize) -> StoreError {
        let address = crate::redacted(address);
        match self {
            Self::Transient { reason, .. } | Self::NeverConnected(reason) => {
                StoreError::Unreachable {
                    address,
                    attempts,
                    reason,
                }
            }
            Self::Settings(reason) => StoreError::Settings { address, reason },
            Self::Missing => StoreError::Missing { address },
            Self::Forbidden(reason) => StoreError::Forbidden {
                address,
                reason,
                is_temporary: false,
            },
            Self::TemporaryDenial(reason) => StoreError::Forbidden {
                address,
                reason,
                is_temporary: true,
            },
            Self::InvalidResponse(reason) | Self::NotImplemented(reason) => {
                StoreError::InvalidResponse { address, reason }
            }
            Self::NotStored(reason) => StoreError::NotStored { address, reason },
            Self::Changed(difference) => StoreError::Changed {
                address,
                difference,
            },
            Self::Sink(source) => StoreError::Sink { address, source },
        }
    }
}

/// Sanitizes text from a server or another program into one line of limited length.
pub(crate) fn one_line(text: &str) -> String {
    const MAX_CHARACTERS: usize = 300;
    let printable = |character: char| {
        if character.is_control() {
            ' '
        } else {
            character
        }
    };
    let characters = text.trim().chars().take(MAX_CHARACTERS);
    characters.map(printable).collect()
}

//! Why a remote file can't be read.

use std::io;
use std::time::Duration;

/// A file in a bucket or on a web server can't be read. Addresses are [redacted](crate::redacted).
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the fields are")]
pub enum StoreError {
    /// The address can't be parsed.
    #[error("{address} is no address of a bucket or web server: {reason}")]
    Address { address: String, reason: String },
    /// A variable or a configuration file of this machine is wrong.
    #[error("{address} can't be read with the settings of this machine: {reason}")]
    Settings { address: String, reason: String },
    /// Web servers have no listings.
    #[error(
        "{address}: a web server does not list its files; name a manifest, or shards as train-{{0000..0127}}.tar"
    )]
    Unlisted { address: String },
    /// The file or the bucket does not exist.
    #[error("{address}: there is no such file; check the address, and that this node may read it")]
    Missing { address: String },
    /// The server wants other credentials. S3 also answers so for a missing file, to a client that
    /// may not list the bucket.
    #[error("{address}: access is denied: {reason}")]
    Forbidden { address: String, reason: String },
    /// Every attempt failed in a way that may pass.
    #[error("{address} can't be reached ({attempts} attempts): {reason}")]
    Unreachable {
        address: String,
        attempts: usize,
        reason: String,
    },
    /// The answer is of no use, and another attempt would get the same.
    #[error("{address} can't be downloaded: {reason}")]
    Refused { address: String, reason: String },
    /// The file is no longer the version that was asked for. What was read of it is of no use.
    #[error("{address} has changed: {difference}; restore it, or submit the job again")]
    Changed { address: String, difference: String },
    /// The sink of a read failed, with this error.
    #[error("cannot store {address}: {source}")]
    Sink { address: String, source: io::Error },
    /// A name leads out of its folder.
    #[error("{name:?} is no name of a file below its manifest")]
    Name { name: String },
}

/// Why one attempt failed. [`Failure::at`] adds the address.
#[derive(Debug)]
pub(crate) enum Failure {
    /// Another attempt may succeed, after `wait` if the server asked for that.
    Transient {
        reason: String,
        wait: Option<Duration>,
    },
    /// No server has answered this client yet: more likely a wrong host or a machine without a
    /// network than a fault that passes.
    NoContact(String),
    Settings(String),
    Missing,
    Forbidden(String),
    Refused(String),
    Changed(String),
    Sink(io::Error),
}

impl Failure {
    pub(crate) fn transient(reason: impl Into<String>) -> Self {
        Self::Transient {
            reason: reason.into(),
            wait: None,
        }
    }

    pub(crate) fn at(self, address: &str, attempts: usize) -> StoreError {
        let address = crate::redacted(address);
        match self {
            Self::Transient { reason, .. } | Self::NoContact(reason) => StoreError::Unreachable {
                address,
                attempts,
                reason,
            },
            Self::Settings(reason) => StoreError::Settings { address, reason },
            Self::Missing => StoreError::Missing { address },
            Self::Forbidden(reason) => StoreError::Forbidden { address, reason },
            Self::Refused(reason) => StoreError::Refused { address, reason },
            Self::Changed(difference) => StoreError::Changed {
                address,
                difference,
            },
            Self::Sink(source) => StoreError::Sink { address, source },
        }
    }
}

/// Text from a server or another program, as one line of limited length.
pub(crate) fn one_line(text: &str) -> String {
    const MAX_CHARACTERS: usize = 300;
    let printable = |symbol: char| if symbol.is_control() { ' ' } else { symbol };
    let symbols = text.trim().chars().take(MAX_CHARACTERS);
    symbols.map(printable).collect()
}

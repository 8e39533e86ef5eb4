//! Errors of reading files from buckets and web servers.

use std::error::Error;
use std::fmt::{self, Display};
use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use convoy_common::diagnostic::{Code, Diagnostic};

/// A [`Diagnostic`] with the code and the hints. It is boxed to keep the error small.
type Reason = Box<dyn Error + Send + Sync>;

static MISSING: LazyLock<Diagnostic> = LazyLock::new(|| {
    Diagnostic::error(Code::FILE_NOT_FOUND, "there is no such file")
        .hint("check the address, and that this node may read it")
});

static NOT_LISTABLE: LazyLock<Diagnostic> = LazyLock::new(|| {
    store_problem("files on a web server can't be listed")
        .hint("give a manifest, or a shard pattern such as train-{0000..0127}.tar")
});

/// A file in a bucket or on a web server can't be read. Addresses are [redacted](crate::redacted).
#[derive(Debug)]
pub enum StoreError {
    /// The address can't be parsed.
    Address { address: String, reason: Reason },
    /// A variable or a configuration file of this machine is wrong.
    Settings { address: String, reason: Reason },
    /// Web servers have no listings.
    NotListable { address: String },
    /// The file or the bucket does not exist.
    Missing { address: String },
    /// Access was denied. S3 also returns this for a missing file if the client may not list the
    /// bucket.
    Forbidden {
        address: String,
        reason: Reason,
        /// Whether this kind of denial is often temporary, as with expired keys.
        is_temporary: bool,
    },
    /// Every attempt failed with a transient error.
    Unreachable {
        address: String,
        attempts: usize,
        reason: Reason,
    },
    /// The response is unusable, and a retry would not help.
    InvalidResponse { address: String, reason: Reason },
    /// The file is no longer the requested version. Bytes already read must be discarded.
    Changed { address: String, difference: String },
    /// The store refused a write, or does not have the object afterwards.
    NotStored { address: String, reason: Reason },
    /// Writing to the caller's sink failed.
    Sink { address: String, source: io::Error },
    /// A file name escapes its folder.
    Name { name: String },
}

impl Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address { address, reason } => write!(
                f,
                "{address} is not a valid bucket or web address: {reason}"
            ),
            Self::Settings { address, reason } => write!(
                f,
                "{address} can't be read with this machine's settings: {reason}"
            ),
            Self::NotListable { address } => write!(f, "{address}: {}", *NOT_LISTABLE),
            Self::Missing { address } => write!(f, "{address}: {}", *MISSING),
            Self::Forbidden {
                address, reason, ..
            } => write!(f, "{address}: access is denied: {reason}"),
            Self::Unreachable {
                address,
                attempts,
                reason,
            } => write!(
                f,
                "{address} can't be reached after {attempts} attempts: {reason}"
            ),
            Self::InvalidResponse { address, reason } => {
                write!(f, "{address} can't be downloaded: {reason}")
            }
            Self::Changed {
                address,
                difference,
            } => write!(
                f,
                "{address} has changed: {difference}; restore it, or submit the job again"
            ),
            Self::NotStored { address, reason } => {
                write!(f, "{address} can't be written: {reason}")
            }
            Self::Sink { address, source } => write!(f, "cannot store {address}: {source}"),
            Self::Name { name } => write!(
                f,
                "{name:?} is not a relative path inside the manifest's folder"
            ),
        }
    }
}

impl Error for StoreError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Address { reason, .. }
            | Self::Settings { reason, .. }
            | Self::Forbidden { reason, .. }
            | Self::Unreachable { reason, .. }
            | Self::InvalidResponse { reason, .. }
            | Self::NotStored { reason, .. } => Some(&**reason),
            Self::NotListable { .. } => Some(&*NOT_LISTABLE),
            Self::Missing { .. } => Some(&*MISSING),
            Self::Sink { source, .. } => Some(source),
            Self::Changed { .. } | Self::Name { .. } => None,
        }
    }
}

pub(crate) fn store_problem(headline: impl Display) -> Diagnostic {
    Diagnostic::error(Code::REMOTE_STORE, headline)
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
    Forbidden(Box<Diagnostic>),
    /// A denial that is often temporary: the keys have expired, or a CDN rejects the request.
    TemporaryDenial(Box<Diagnostic>),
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
                    reason: store_problem(reason).into(),
                }
            }
            Self::Settings(reason) => StoreError::Settings {
                address,
                reason: store_problem(reason).into(),
            },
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
                StoreError::InvalidResponse {
                    address,
                    reason: store_problem(reason).into(),
                }
            }
            Self::NotStored(reason) => StoreError::NotStored {
                address,
                reason: store_problem(reason)
                    .hint("check the bucket's policies and the endpoint")
                    .into(),
            },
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

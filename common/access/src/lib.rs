//! Authentication and authorization: certificates, tokens and the cluster key, and where a process
//! may listen without them.
//!
//! [`Access`] holds a process's credentials. With the feature `grpc`, `tls` sets up connections,
//! `gate` authenticates and authorizes callers, and `grpc` applies both to calls. A [`ClusterKey`]
//! is the older mechanism, without encryption; it also authenticates a job's all-reduce ring. The
//! design is in `deploy/decisions/0012-certificates-and-users.md`.
//!
//! **Invariant:** no secret is in a log or in `Debug`. The cluster key never leaves its process,
//! and proofs are compared in constant time.
//!
//! **Absent:** this crate implements no cryptography itself; rustls, rcgen, ring and BLAKE3 do.

mod access;
#[cfg(feature = "grpc")]
mod bearer;
mod file;
#[cfg(feature = "grpc")]
pub mod gate;
#[cfg(feature = "grpc")]
pub mod grpc;
mod key;
#[cfg(feature = "grpc")]
mod owner;
mod proof;
#[cfg(feature = "grpc")]
mod shared_token;
#[cfg(feature = "grpc")]
pub mod tls;
pub mod tokens;

use std::time::{SystemTime, UNIX_EPOCH};

pub use access::Access;
#[cfg(feature = "grpc")]
pub use bearer::{Fingerprint, InvalidToken, TOKEN_VARIABLE, Token, TokenKind};
pub use file::KeyFileError;
pub use key::{ClusterKey, WeakKey};
#[cfg(feature = "grpc")]
pub use owner::{NotOwner, check_owner, probe_owner_lookup};
pub use proof::{NONCE_BYTES, Nonce, PROOF_BYTES, Proof, Role};

/// Parsers for the kernel's socket and user namespace data, exported for fuzzing.
#[cfg(feature = "grpc")]
pub mod parsers {
    pub use crate::owner::{maps_all_users, owner_in_reply};
}

/// Unix time in seconds, for tokens and proofs. A clock before 1970 yields 0, which peers report as
/// clock skew.
#[must_use]
pub fn unix_seconds() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_secs())
}

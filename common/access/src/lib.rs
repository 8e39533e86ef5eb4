//! Who is let in: certificates, tokens and the cluster key, and where a process may listen without them.
//!
//! [`Access`] is what a process was given. With the feature `grpc`, `tls` sets connections up, `gate` finds out who
//! calls and whether they may, and `grpc` applies both to calls. A [`ClusterKey`] is the older way, without encryption;
//! it also authenticates the ring of a job. `deploy/decisions/0012-certificates-and-users.md` has the design.
//!
//! **Invariant:** no secret is in a log or in `Debug`. The cluster key never leaves its process, and proofs are compared
//! in constant time.
//!
//! **Absent:** cryptography of our own; rustls, rcgen, ring and BLAKE3 do it.

mod access;
#[cfg(feature = "grpc")]
mod bearer;
mod file;
#[cfg(feature = "grpc")]
pub mod gate;
#[cfg(feature = "grpc")]
pub mod grpc;
mod key;
mod proof;
#[cfg(feature = "grpc")]
pub mod tls;
pub mod tokens;

use std::time::{SystemTime, UNIX_EPOCH};

pub use access::Access;
#[cfg(feature = "grpc")]
pub use bearer::{Fingerprint, InvalidToken, TOKEN_VARIABLE, Token, TokenKind};
pub use file::KeyFileError;
pub use key::{ClusterKey, WeakKey};
pub use proof::{NONCE_BYTES, Nonce, PROOF_BYTES, Proof, Role};

/// Seconds since 1970 in UTC, as tokens and proofs name them. A clock before that is wrong by so much that the other end will say so.
#[must_use]
pub fn unix_seconds() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_secs())
}

//! gRPC authentication middleware: bearer tokens, and mutual proof of the shared cluster key.
//! [`AuthenticatedChannel`] wraps a client's channel, and [`AccessLayer`] wraps a server's
//! services. Both also check that the other end speaks the same protocol.
//!
//! A client with the key sends `convoy-auth: v1:<unix seconds>:<nonce>:<proof>` with every call;
//! the proof is a MAC of the method, time and nonce. The server responds with
//! `convoy-proof: v1:<proof>`, a MAC of the client's proof, so the client knows that directives
//! come from its own cluster.
//!
//! An eavesdropper can replay a proof for the same method until its timestamp expires; see
//! `deploy/decisions/0004-cluster-key.md`.

mod client;
mod interruptible;
mod protocol;
mod server;
mod token;

#[cfg(test)]
mod tests;

pub use client::AuthenticatedChannel;
pub use interruptible::{InterruptMode, interruptible};
pub use protocol::is_protocol_mismatch;
pub use server::{AccessLayer, AccessService};
pub(crate) use token::clock_skew_status;
pub use token::is_clock_skew;

use std::time::Duration;

use http::HeaderMap;
use http::header::CONTENT_TYPE;
use tonic::Status;

/// Carries the client's proof.
const AUTH_HEADER: &str = "convoy-auth";

/// Marks a request that a follower should forward to the leader.
pub const FORWARD_HEADER: &str = "convoy-forward";

/// Carries the encoded `v1::Diagnostic` of a request that the leader rejected.
pub const DIAGNOSTIC_HEADER: &str = "convoy-diagnostic-bin";

/// Carries the advice for a caller who was refused.
pub const ADVICE_HEADER: &str = "convoy-advice";

/// Sent to users after the cluster's certificate authority has been replaced. Holds the fingerprint
/// of the only authority to trust from now on.
const AUTHORITY_HEADER: &str = "convoy-authority";

/// Carries the server's proof.
const PROOF_HEADER: &str = "convoy-proof";

/// Marks a rejection caused only by clock skew: the credentials will work once the clocks agree.
const CLOCK_SKEW_HEADER: &str = "convoy-clocks-differ";

/// The largest accepted difference between a proof's timestamp and the server's clock. This is also
/// the window in which a captured call can be replayed. Kerberos uses the same bound.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(300);

/// Adds [`ADVICE_HEADER`] to `status`, unless `advice` is empty.
pub(crate) fn with_advice(mut status: Status, advice: &str) -> Status {
    if !advice.is_empty()
        && let Ok(value) = advice.parse()
    {
        status.metadata_mut().insert(ADVICE_HEADER, value);
    }
    status
}

fn has_grpc_content_type(headers: &HeaderMap) -> bool {
    let content_type = headers.get(CONTENT_TYPE);
    content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

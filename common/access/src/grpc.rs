//! Credentials on gRPC calls: tokens, and proofs of the cluster key both ways.
//!
//! A client with the key sends `convoy-auth: v1:<unix seconds>:<nonce>:<proof>` with every call, the proof being over the method, the
//! time and the nonce. A server answers a good one with `convoy-proof: v1:<proof>` over that proof, so that the client knows
//! that it speaks with its own cluster, whose directives it obeys. [`Authenticated`] is the client's side around a channel,
//! [`AccessLayer`] the server's side around all its services.
//!
//! Whoever could read a call on the way could send another one of the same method while the time in it is fresh; see
//! `deploy/decisions/0004-cluster-key.md`.

mod client;
mod interrupted;
mod server;
mod token;

#[cfg(test)]
mod tests;

pub use client::Authenticated;
pub use interrupted::{Ending, interrupted};
pub use server::{AccessLayer, Guarded};
pub(crate) use token::for_now;
pub use token::is_for_now;

use std::time::Duration;

/// Of the request.
const AUTH: &str = "convoy-auth";

/// Of a request that a follower should pass on to the leader.
pub const FORWARD: &str = "convoy-forward";

/// Of the response.
const PROOF: &str = "convoy-proof";

/// Of a refusal that is due to the clocks alone: the key is right, and will do once they agree.
const CLOCKS_DIFFER: &str = "convoy-clocks-differ";

/// Clocks of one cluster may differ by so much, and so long a call that was overheard can be repeated. Kerberos has the
/// same bound for the same reason.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(300);

//! The errors of collective operations, on both the TCP ring and NCCL.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::Rank;
use convoy_common::listen::ExposedListenerError;

/// The error that broke a collective, shared by all calls that it fails.
#[derive(Clone, Debug)]
pub struct CollectiveError(Arc<Failure>);

impl CollectiveError {
    pub(crate) fn system(operation: impl Into<String>, source: io::Error) -> Self {
        let operation = operation.into();
        Failure::System { operation, source }.into()
    }

    pub(crate) fn device(operation: impl Into<String>, message: impl Into<String>) -> Self {
        let (operation, message) = (operation.into(), message.into());
        Failure::Device { operation, message }.into()
    }

    pub(crate) fn closed(reason: &str) -> Self {
        let reason = reason.to_owned();
        Failure::Closed { reason }.into()
    }

    #[must_use]
    pub fn failure(&self) -> &Failure {
        &self.0
    }

    /// The neighbours that are unreachable over the network. A neighbour that closed its connection
    /// is not included, since it may only be reacting to the loss of another.
    #[must_use]
    pub fn unreachable(&self) -> Vec<Rank> {
        match self.failure() {
            Failure::NotConnected { ranks, .. } => ranks.clone(),
            Failure::PeerLost { rank, cause, .. } if is_network_failure(cause) => vec![*rank],
            Failure::PeerLost { .. }
            | Failure::Aborted { .. }
            | Failure::OutOfStep { .. }
            | Failure::MalformedFrame { .. }
            | Failure::Refused { .. }
            | Failure::InvalidRing { .. }
            | Failure::TooManyInFlight { .. }
            | Failure::ForeignTicket { .. }
            | Failure::InvalidHolders { .. }
            | Failure::InvalidBuffer { .. }
            | Failure::WrongChecksum { .. }
            | Failure::InsecureListener(_)
            | Failure::System { .. }
            | Failure::Device { .. }
            | Failure::TimedOut { .. }
            | Failure::Closed { .. } => Vec::new(),
        }
    }

    /// Whether a neighbour closed its connection, which is only a symptom of an error there.
    #[must_use]
    pub fn is_peer_closed(&self) -> bool {
        matches!(self.failure(), Failure::PeerLost { cause, .. } if !is_network_failure(cause))
    }

    /// Whether both are clones of the same error.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl From<Failure> for CollectiveError {
    fn from(failure: Failure) -> Self {
        Self(Arc::new(failure))
    }
}

impl fmt::Display for CollectiveError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&*self.0, f)
    }
}

/// Has no `source`: the message already includes it, so an error chain would print it twice.
impl std::error::Error for CollectiveError {}

/// Whether a connection failed in the network, rather than being closed by the peer.
fn is_network_failure(error: &io::Error) -> bool {
    use io::ErrorKind::{HostUnreachable, NetworkDown, NetworkUnreachable, TimedOut};
    let network_errors = [TimedOut, HostUnreachable, NetworkUnreachable, NetworkDown];
    network_errors.contains(&error.kind())
}

/// Why a collective broke or could not be formed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// An [`AbortHandle`](crate::AbortHandle) was triggered.
    #[error("aborted: {reason}")]
    Aborted { reason: String },
    /// A neighbour's connection ended.
    #[error("lost rank {rank} at {address} {during}: {cause}")]
    PeerLost {
        rank: Rank,
        address: String,
        /// What this rank was doing at the time.
        during: String,
        /// The socket's error.
        cause: io::Error,
    },
    /// A neighbour is running a different operation than this rank.
    #[error(
        "rank {rank} at {address} is out of sync: it sent {theirs}, but this rank is at {ours}"
    )]
    OutOfStep {
        rank: Rank,
        address: String,
        /// The neighbour's operation.
        theirs: String,
        /// The operation of this rank.
        ours: String,
    },
    /// A neighbour sent bytes that are not a valid operation header.
    #[error("rank {rank} at {address} sent an invalid operation header: {message}")]
    MalformedFrame {
        rank: Rank,
        address: String,
        /// A description of what was received.
        message: String,
    },
    /// The next rank rejected the handshake.
    #[error("rank {rank} at {address} refused the connection: {reason}")]
    Refused {
        rank: Rank,
        address: SocketAddr,
        /// What differs, with the values of both sides.
        reason: String,
    },
    /// The ring was not fully connected in time.
    #[error("the workers could not connect to each other within {limit:?}: {missing}")]
    NotConnected {
        limit: Duration,
        /// Describes the missing neighbours and their last known state.
        missing: String,
        ranks: Vec<Rank>,
    },
    /// The member list and the ranks are inconsistent.
    #[error("invalid worker group: {reason}")]
    InvalidRing { reason: String },
    /// The queue of operations is full. The collective stays usable.
    #[error("too many collective operations are in flight (limit: {limit})")]
    TooManyInFlight { limit: usize },
    /// The ticket was not issued by this collective, which stays usable.
    #[error("{}", Diagnostic::bug(format!(
        "waited for unknown collective operation {ticket} ({submitted} submitted)"
    )))]
    ForeignTicket {
        ticket: u64,
        /// The number of tickets issued so far.
        submitted: u64,
    },
    /// The source ranks of a copy are empty or not all in the group. The collective stays usable.
    #[error("{}", Diagnostic::bug(format!(
        "cannot broadcast from ranks {holders:?} at world size {world}: the source ranks must be \
         a non-empty subset of the group"
    )))]
    InvalidHolders { holders: Vec<Rank>, world: u32 },
    /// A buffer violated the contract of `SharedBuffer`.
    #[error("{}", Diagnostic::bug(format!(
        "the buffer of {operation} {message}"
    )))]
    InvalidBuffer {
        operation: String,
        /// A description of the violation.
        message: String,
    },
    /// The self-test all-reduce returned a wrong sum.
    #[error(
        "the test all-reduce over {world} ranks failed: element {index} is {got}, expected {expected}"
    )]
    WrongChecksum {
        world: u32,
        /// The first wrong element.
        index: usize,
        got: i64,
        expected: i64,
    },
    /// The listener would let unauthenticated peers join the ring.
    #[error(transparent)]
    InsecureListener(ExposedListenerError),
    /// A system call failed.
    #[error("could not {operation}: {source}")]
    System {
        /// The action that failed, including its object.
        operation: String,
        source: io::Error,
    },
    /// A GPU, its driver or NCCL reported an error.
    #[error("could not {operation}: {message}")]
    Device {
        operation: String,
        /// The underlying error message.
        message: String,
    },
    /// A GPU operation timed out.
    #[error("{operation} timed out after {limit:?}")]
    TimedOut { operation: String, limit: Duration },
    /// The collective was dropped or its thread ended.
    #[error("communication with the other workers has shut down: {reason}")]
    Closed { reason: String },
}

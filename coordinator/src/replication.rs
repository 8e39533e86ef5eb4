//! Raft replication: the driver task that owns this coordinator's replica of the log, and the
//! transport to the other replicas.
//!
//! The driver processes all queued requests as a batch, so that they share one fsync, and sends the
//! results to the leader loop as ordered [`LogEvent`]s. Each peer has a bounded queue of outgoing
//! messages. If it is full, the message is dropped, which Raft tolerates, and the peer is reported
//! as unreachable.
//!
//! **Invariant:** a fatal replica error terminates the process with the reason ([`failure`]); it is
//! never retried.
//! **Boundary:** the only module that knows Raft's wire messages.

mod adapter;
mod dial;
mod directory;
mod driver;
mod failure;
mod log;
mod outbox;
mod peer;
mod probe;
mod request;
mod service;
mod simulated;
mod snapshot_files;
mod snapshot_sender;
mod start;
mod streams;

pub(crate) use directory::Directory;
pub(crate) use failure::FatalErrorHandler;
pub(crate) use log::ReplicatedLog;
pub(crate) use service::{MAX_DELIVERY_BYTES, RaftService};
pub(crate) use simulated::{SimulatedHandles, SimulatedReplica, simulated_address};
pub(crate) use start::{ReplicaHandle, Replication, ReplicationParams};

pub use simulated::CoordinatorFailure;
pub use snapshot_files::SnapshotInProgress;
pub use start::ReplicationError;

#[cfg(doc)]
use crate::command_log::LogEvent;

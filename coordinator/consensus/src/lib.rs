//! Raft for the coordinator: one replica of the log. It has no threads or timers of its own; the
//! caller drives it.
//!
//! [`Replica`] combines raft-rs with the journal and its snapshots. The caller feeds in ticks,
//! messages and proposals, then calls [`Replica::advance`]. That persists new state, passes
//! outgoing messages to a closure, and returns all other results in an [`Output`].
//!
//! **Invariants.** Votes and acknowledgements are sent only after the state behind them is durable.
//! Each command is delivered once, in order, after a majority has it on disk. A read returns an
//! index that covers every write acknowledged before the read started.
//!
//! **Boundary.** No other crate depends on raft-rs. Peer messages and entries are parsed as our own
//! prost types and then converted ([`wire`]), so protobuf 2.28, which raft-rs links, never parses
//! external input.
//!
//! This crate has no clocks, threads, sockets or unseeded randomness. It knows neither what
//! commands mean nor the addresses of replicas.
//!
//! # Rules for using raft-rs
//!
//! `batch_append` stays off, because with it an acknowledgement can cover entries that the follower
//! lacks. Commands are batched into one entry instead.
//!
//! The election timeout is overridden after every call with a value from [`ReplicaConfig::seed`].
//! raft-rs uses the thread's random generator, which would make simulations unrepeatable.
//!
//! A new commit index alone is not written; it is saved with the next batch. The write that logs a
//! membership change thus also records that the previous change is committed, so a replica never
//! votes with an older membership.
//!
//! A leader that is no longer a voter steps down at once. Otherwise raft-rs panics at its next
//! commit.
//!
//! A follower ignores a snapshot that doesn't list it as a member, and the leader would resend it
//! forever. The leader requests a new snapshot instead.
//!
//! Messages that would panic raft-rs are rejected before they reach it.

mod config;
mod error;
mod logger;
mod membership;
mod output;
mod payload;
mod proposals;
mod random;
mod reads;
mod recovery;
mod replica;
mod storage;
mod storage_ids;
mod wire;

#[cfg(test)]
mod tests;

pub use config::{ReplicaConfig, ReplicaLimits};
pub use convoy_common::ids::ReplicaId;
pub use error::{FatalError, MessageError, ProposalError, ReplicaError};
pub use membership::{MembershipChange, Replicas};
pub use output::{
    CommittedCommand, Output, PeerStatus, ProposalId, ReadId, ReplicaStartup, Role, SnapshotToSend,
    Status,
};
pub use recovery::{BootstrapVoter, SurvivorError, SurvivorLog};
pub use replica::{Mutation, PendingStep, Replica};

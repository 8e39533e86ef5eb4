//! The errors of a Raft replica: startup failures, fatal errors, rejected peer messages, and failed
//! proposals or reads.
//!
//! A *replica* is one coordinator's member of the Raft group. Its *storage id* is a random id of
//! its data folder, by which peers notice that the folder was wiped.

use convoy_common::ids::ReplicaId;
use convoy_journal::{Identity, JournalError};

/// Why a replica could not be created or opened.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// The configuration is invalid.
    #[error("{problem}")]
    Config { problem: String },
    /// The disk failed, or its contents are corrupt.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The folder holds a replica already.
    #[error("cannot create a new coordinator: the data folder already holds coordinator {id}")]
    AlreadyCreated { id: ReplicaId },
    /// The folder holds no replica, or one whose creation was interrupted.
    #[error(
        "the data folder holds no Raft log. If coordinator {id} used it before, its data is lost; \
         add the coordinator again under a new id"
    )]
    NotCreated { id: ReplicaId },
    /// The folder belongs to another replica or cluster.
    #[error(
        "the data folder belongs to coordinator {} of cluster {:016x}, but the configuration \
         specifies coordinator {} of cluster {:016x}",
        found.replica, found.cluster, configured.replica, configured.cluster
    )]
    IdentityMismatch {
        /// Written in the folder.
        found: Identity,
        /// From the configuration.
        configured: Identity,
    },
    /// The folder has a log but no storage id file.
    #[error(
        "the data folder holds a Raft log up to entry {last_index}, but {file} is missing; \
         restore the file, or replace this coordinator with a new one"
    )]
    StorageIdsMissing { file: &'static str, last_index: u64 },
    /// The storage id file is corrupt.
    #[error("{file} is damaged: {reason}; restore it, or replace this coordinator with a new one")]
    StorageIdsCorrupt { file: &'static str, reason: String },
    /// A replica that bootstraps a cluster is missing from the initial voters.
    #[error("coordinator {id} is not among the voters of the new cluster: {voters:?}")]
    NotAmongVoters { id: ReplicaId, voters: Vec<u64> },
    /// raft-rs rejected the recovered state.
    #[error("raft-rs cannot start from the stored state: {0}")]
    Raft(raft::Error),
}

/// An unrecoverable error. The process must exit; the `Replica` can't be used again.
#[derive(Debug, thiserror::Error)]
pub enum FatalError {
    /// The state on disk is unknown, or the disk is full and the reserve is used up.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The disk lost entries that this replica had acknowledged.
    #[error(
        "coordinator {leader} reports that this coordinator acknowledged entry {acknowledged}, but \
         the local Raft log ends at entry {last_index}. This means that the disk lost synced \
         writes. Empty the data folder and rejoin under a new id"
    )]
    LostWrites {
        leader: ReplicaId,
        acknowledged: u64,
        last_index: u64,
    },
    /// A peer knows this replica's id with a different storage id, so its disk was wiped or
    /// replaced.
    #[error(
        "coordinator {own_id} has a new data folder: its storage id is {own:016x}, but \
         coordinator {by} expects {known:016x}. A coordinator whose disk was lost must rejoin \
         under a new id"
    )]
    ReplicaIdReused {
        /// The peer that reported the mismatch.
        by: ReplicaId,
        own_id: ReplicaId,
        /// The storage id that the peer has recorded.
        known: u64,
        /// This replica's storage id.
        own: u64,
    },
    /// A committed entry can't be read.
    #[error(
        "committed entry {index} of the Raft log cannot be read: {reason}; a newer release may \
         have written it"
    )]
    MalformedEntry { index: u64, reason: String },
    /// The replica has already stopped.
    #[error("this coordinator has stopped after an earlier failure")]
    Stopped,
}

/// Why a peer's message was rejected instead of being passed to Raft.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The sender belongs to another cluster.
    #[error(
        "cluster mismatch: received a message from cluster {received:016x}, but this is cluster {own:016x}"
    )]
    ClusterMismatch { received: u64, own: u64 },
    /// The message is addressed to another replica.
    #[error("received a message for coordinator {to}, but this is coordinator {own}")]
    Misdirected { to: ReplicaId, own: ReplicaId },
    /// The sender has this replica's id.
    #[error("duplicate coordinator id: received a message from another coordinator with id {own}")]
    OwnId { own: ReplicaId },
    /// The sender's storage id has changed.
    #[error(
        "the data folder of coordinator {from} was replaced: got storage id {received:016x}, \
         expected {known:016x}. A coordinator whose disk was lost must rejoin under a new id"
    )]
    StorageIdMismatch {
        from: ReplicaId,
        /// The recorded storage id.
        known: u64,
        /// The storage id in the message.
        received: u64,
    },
    /// A response came from a replica that is not a member.
    #[error("received a response from coordinator {from}, which does not belong to this cluster")]
    UnknownSender { from: ReplicaId },
    /// A vote was requested, but this replica's log is empty. That happens only to a voter that
    /// lost its disk.
    #[error("cannot vote for coordinator {from}, because this coordinator's Raft log is empty")]
    EmptyLog { from: ReplicaId },
    /// The message has data to store, and the disk is nearly full. Votes and a new leader's empty
    /// entry are still accepted.
    #[error("a message from coordinator {from} was rejected: {reason}")]
    DiskFull { from: ReplicaId, reason: String },
    /// The message violates the protocol.
    #[error("a message from coordinator {from} is malformed: {reason}")]
    Malformed { from: ReplicaId, reason: String },
    /// This replica has stopped.
    #[error("this coordinator has stopped after an earlier failure")]
    Stopped,
}

/// Why a proposal or read failed. Except after `OutcomeUnknown`, the proposal will never be
/// applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposalError {
    /// Only the leader accepts proposals.
    #[error("{}", not_leader_message(*leader))]
    NotLeader {
        /// The current leader, if known.
        leader: Option<ReplicaId>,
    },
    /// Leadership was lost while the proposal was in flight. It may have been committed, or may
    /// still be.
    #[error(
        "the coordinator lost leadership while handling the request, so the request may or may \
         not take effect"
    )]
    OutcomeUnknown,
    /// The command exceeds the entry size limit.
    #[error("the request is too large: {bytes} bytes (the limit is {limit_bytes})")]
    TooLarge { bytes: u64, limit_bytes: u64 },
    /// The proposal queue is full.
    #[error(
        "too many pending requests: {waiting_bytes} bytes are queued (the limit is {limit_bytes})"
    )]
    Busy {
        waiting_bytes: u64,
        limit_bytes: u64,
    },
    /// The disk is nearly full.
    #[error("{reason}")]
    DiskFull { reason: String },
    /// A leadership transfer is in progress.
    #[error("leadership is being handed over to coordinator {to}")]
    Transferring { to: ReplicaId },
    /// The read was not confirmed in time.
    #[error(
        "the read timed out: a majority of the coordinators did not respond in time (the limit \
         is {ticks} x timings.raft_tick_ms, which defaults to 50 ms)"
    )]
    TimedOut { ticks: u64 },
    /// A new leader can't change the membership yet: a change by its predecessor may still be
    /// unapplied.
    #[error("the newly elected leader is not ready yet")]
    LeaderNotReady,
    /// Another membership change is in progress.
    #[error("another membership change is in progress among the coordinators")]
    ChangeInProgress,
    /// The change is invalid for the current membership.
    #[error("{reason}")]
    InvalidChange { reason: String },
    /// The learner is too far behind to be promoted.
    #[error("coordinator {replica} has only {matched} of {last_index} log entries{}; promote it when it has caught up", inactive_note(*is_active))]
    NotCaughtUp {
        replica: ReplicaId,
        /// The last index replicated to the learner.
        matched: u64,
        /// The leader's last index.
        last_index: u64,
        /// Whether the learner has responded recently.
        is_active: bool,
    },
    /// The change would remove the leader.
    #[error("coordinator {leader} is the leader; transfer leadership before removing it")]
    RemovesLeader { leader: ReplicaId },
    /// This replica has stopped.
    #[error("this coordinator has stopped after an earlier failure")]
    Stopped,
}

fn not_leader_message(leader: Option<ReplicaId>) -> String {
    leader.map_or_else(
        || "no leader is known at the moment".to_owned(),
        |leader| format!("coordinator {leader} is the leader"),
    )
}

fn inactive_note(is_active: bool) -> &'static str {
    if is_active { "" } else { " and is inactive" }
}

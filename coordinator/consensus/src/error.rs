//! The errors of a Raft replica: startup failures, fatal errors, rejected peer messages, and failed
//! proposals or reads.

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
    #[error("this folder holds replica {id} already; it is opened, not created again")]
    AlreadyCreated { id: ReplicaId },
    /// The folder holds no replica, or one whose creation was interrupted.
    #[error(
        "this folder holds no replica: a new one is created first. If replica {id} was here before, its disk was emptied: it must \
         come back under a new id, added as a learner"
    )]
    NotCreated { id: ReplicaId },
    /// The folder belongs to another replica or cluster.
    #[error(
        "this folder belongs to replica {} of cluster {:016x}, and the configuration says replica {} of cluster {:016x}",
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
        "this folder holds a log up to entry {last_index}, but {file} is missing: put it back, or replace this replica by a \
         new one"
    )]
    StorageIdsMissing { file: &'static str, last_index: u64 },
    /// The storage id file is corrupt.
    #[error("{file} is damaged: {reason}; restore it, or replace this replica by a new one")]
    StorageIdsCorrupt { file: &'static str, reason: String },
    /// A replica that bootstraps a cluster is missing from the initial voters.
    #[error("replica {id} is not among the voters of the new cluster: {voters:?}")]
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
        "replica {leader} knows that this replica had acknowledged entries up to {acknowledged}, and its log ends with {last_index}: \
         the disk lost synced writes; it must come back empty, under a new id"
    )]
    LostWrites {
        leader: ReplicaId,
        acknowledged: u64,
        last_index: u64,
    },
    /// A peer knows this replica's id with a different storage id, so its disk was wiped or
    /// replaced.
    #[error(
        "replica {by} knows replica {own_id} with another folder (birth {known:016x}, this one has {own:016x}): a replica whose disk was lost \
         must come back under a new id, added as a learner"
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
        "committed entry {index} cannot be read: {reason}; a newer release may have written it"
    )]
    MalformedEntry { index: u64, reason: String },
    /// The replica has already stopped.
    #[error("this replica has stopped after an earlier failure")]
    Stopped,
}

/// Why a peer's message was rejected instead of being passed to Raft.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The sender belongs to another cluster.
    #[error("a message of cluster {received:016x} came to cluster {own:016x}")]
    ClusterMismatch { received: u64, own: u64 },
    /// The message is addressed to another replica.
    #[error("a message for replica {to} came to replica {own}")]
    Misdirected { to: ReplicaId, own: ReplicaId },
    /// The sender has this replica's id.
    #[error("a message came from another replica {own}: two folders have the same id")]
    OwnId { own: ReplicaId },
    /// The sender's storage id has changed.
    #[error(
        "replica {from} has another folder than before (birth {received:016x}, known is {known:016x}): a replica whose disk was lost must \
         come back under a new id"
    )]
    StorageIdMismatch {
        from: ReplicaId,
        /// The recorded storage id.
        known: u64,
        /// The storage id in the message.
        received: u64,
    },
    /// A response came from a replica that is not a member.
    #[error("an answer came from replica {from}, which does not belong to this cluster")]
    UnknownSender { from: ReplicaId },
    /// A vote was requested, but this replica's log is empty. That happens only to a voter that
    /// lost its disk.
    #[error("replica {from} asks for a vote, but this replica's log is empty")]
    EmptyLog { from: ReplicaId },
    /// The message has data to store, and the disk is nearly full. Votes and a new leader's empty
    /// entry are still accepted.
    #[error("a message of replica {from} was rejected: {reason}")]
    DiskFull { from: ReplicaId, reason: String },
    /// The message violates the protocol.
    #[error("a message of replica {from} is malformed: {reason}")]
    Malformed { from: ReplicaId, reason: String },
    /// This replica has stopped.
    #[error("this replica has stopped after an earlier failure")]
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
    #[error("leadership was lost while the command was on its way: it may or may not be applied")]
    OutcomeUnknown,
    /// The command exceeds the entry size limit.
    #[error("the command has {bytes} bytes, {limit_bytes} are allowed")]
    TooLarge { bytes: u64, limit_bytes: u64 },
    /// The proposal queue is full.
    #[error(
        "commands of {waiting_bytes} bytes are already waiting, and the limit is {limit_bytes}"
    )]
    Busy {
        waiting_bytes: u64,
        limit_bytes: u64,
    },
    /// The disk is nearly full.
    #[error("{reason}")]
    DiskFull { reason: String },
    /// A leadership transfer is in progress.
    #[error("leadership is being handed over to replica {to}")]
    Transferring { to: ReplicaId },
    /// The read was not confirmed in time.
    #[error("no majority confirmed the read within {ticks} ticks")]
    TimedOut { ticks: u64 },
    /// A new leader can't change the membership yet: a change by its predecessor may still be
    /// unapplied.
    #[error("the leader is new and has committed nothing yet; try again")]
    LeaderNotReady,
    /// Another membership change is in progress.
    #[error("another change of members is under way")]
    ChangeInProgress,
    /// The change is invalid for the current membership.
    #[error("{reason}")]
    InvalidChange { reason: String },
    /// The learner is too far behind to be promoted.
    #[error("replica {replica} has entries up to {matched} of {last_index}{}; promote it when it has caught up", inactive_note(*is_active))]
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
    #[error("replica {leader} leads: transfer leadership before it is removed")]
    RemovesLeader { leader: ReplicaId },
    /// This replica has stopped.
    #[error("this replica has stopped after an earlier failure")]
    Stopped,
}

fn not_leader_message(leader: Option<ReplicaId>) -> String {
    leader.map_or_else(
        || "no leader is known at the moment".to_owned(),
        |leader| format!("replica {leader} leads"),
    )
}

fn inactive_note(is_active: bool) -> &'static str {
    if is_active { "" } else { " and is inactive" }
}

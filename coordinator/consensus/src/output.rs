//! The results that a Raft replica returns to its caller: committed commands, read results, role
//! changes and status.

use bytes::Bytes;
use convoy_common::ids::ReplicaId;
use convoy_journal::SnapshotMeta;
use convoy_proto::raft::v1;

use crate::error::ProposalError;
use crate::membership::Replicas;

/// Identifies a proposal. The caller chooses it; it must be unique within the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId(pub u64);

/// Identifies a read. The caller chooses it; it must be unique within the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

/// What a replica recovered from disk at startup.
#[derive(Clone, Debug)]
pub struct ReplicaStartup {
    /// The snapshot to restore, or `None` to start empty. Later commands are delivered again.
    pub restore: Option<SnapshotMeta>,
    /// The length of the incomplete (torn) write that was discarded from the end of the log. It was
    /// never synced or acknowledged.
    pub torn_bytes: u64,
    /// Corrupt snapshot files that were skipped in favour of an older snapshot plus the log.
    pub quarantined: Vec<String>,
}

/// A committed command, ready to be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedCommand {
    /// The index of its log entry, which several commands can share.
    pub index: u64,
    /// The term of the leader that ordered it.
    pub term: u64,
    /// Set if this process proposed the command and has not already reported it as failed.
    pub proposal: Option<ProposalId>,
    pub data: Bytes,
}

/// The results of [`Replica::advance`](crate::Replica::advance), other than messages. The caller
/// must handle the fields in order.
#[derive(Debug, Default)]
pub struct Output {
    /// A snapshot, already on disk, that replaces the state before `committed` is applied.
    pub restore: Option<SnapshotMeta>,
    /// Commands to apply, in order.
    pub committed: Vec<CommittedCommand>,
    /// The applied index after `committed`. It also advances past entries without commands.
    pub applied: u64,
    /// Committed membership changes: the proposal and the index of its entry.
    pub committed_changes: Vec<(ProposalId, u64)>,
    /// Proposals that were not, or may not have been, accepted.
    pub rejected: Vec<(ProposalId, ProposalError)>,
    /// Read results. A read may be served once this replica's state has applied the given index.
    pub reads: Vec<(ReadId, Result<u64, ProposalError>)>,
    /// The role, if it changed.
    pub role: Option<Role>,
    /// The members, if they changed.
    pub members: Option<Replicas>,
    /// Snapshots that followers need. Report each result with
    /// [`Replica::snapshot_sent`](crate::Replica::snapshot_sent).
    pub snapshots_to_send: Vec<SnapshotToSend>,
    /// The caller should write a snapshot with
    /// [`Replica::snapshot_meta`](crate::Replica::snapshot_meta), then call
    /// [`Replica::snapshot_written`](crate::Replica::snapshot_written). Stays set until then.
    pub snapshot_due: bool,
}

/// A snapshot that a follower needs. Send the file first, then the message.
#[derive(Clone, Debug)]
pub struct SnapshotToSend {
    pub to: ReplicaId,
    pub meta: SnapshotMeta,
    /// Passed to the follower's replica once it has stored the file.
    pub message: v1::RaftMessage,
}

/// A replica's Raft role in its current term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader {
        term: u64,
        /// Whether the leader has delivered an entry of its own term, and thus all entries
        /// acknowledged in earlier terms. Only then may it act on the state.
        is_settled: bool,
    },
    /// A follower or a learner.
    Follower {
        term: u64,
        leader: Option<ReplicaId>,
    },
    Candidate {
        term: u64,
    },
}

impl Role {
    /// The current leader, if known.
    #[must_use]
    pub fn leader(self, own_id: ReplicaId) -> Option<ReplicaId> {
        match self {
            Self::Leader { .. } => Some(own_id),
            Self::Follower { leader, .. } => leader,
            Self::Candidate { .. } => None,
        }
    }

    #[must_use]
    pub fn term(self) -> u64 {
        match self {
            Self::Leader { term, .. } | Self::Follower { term, .. } | Self::Candidate { term } => {
                term
            }
        }
    }
}

/// A replica's role, membership and log progress.
#[derive(Clone, Debug)]
pub struct Status {
    pub id: ReplicaId,
    pub role: Role,
    /// The membership as of the applied index.
    pub members: Replicas,
    /// Former members: replicas whose data folder id is still recorded, but that are not in
    /// `members`. Their ids can't be reused.
    pub departed: Vec<ReplicaId>,
    /// Index of the last entry that it knows to be committed.
    pub commit: u64,
    /// Index of the last entry delivered to the caller.
    pub applied: u64,
    /// Index of the first entry that it holds.
    pub first_index: u64,
    /// Index of the last entry that it holds.
    pub last_index: u64,
    /// Index of the newest snapshot; 0 without one.
    pub snapshot_index: u64,
    /// Bytes of the log on disk.
    pub journal_bytes: u64,
    /// The progress of the other replicas. Empty unless this replica is the leader.
    pub peers: Vec<PeerStatus>,
}

/// A peer's replication progress, as seen by the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    pub id: ReplicaId,
    /// The index up to which the peer's log is known to match the leader's.
    pub matched: u64,
    /// Whether the peer has responded since the last quorum check.
    pub is_active: bool,
    /// Whether a snapshot is being sent to the peer.
    pub needs_snapshot: bool,
}

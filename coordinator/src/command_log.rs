//! The interface between the leader loop and the replicated log, which orders and stores commands.
//!
//! The leader loop proposes commands and applies them in commit order. It can't tell whether the
//! log is in memory or replicated by Raft.

#[cfg(test)]
mod in_memory;

use convoy_common::ids::ReplicaId;
use convoy_consensus::{MembershipChange, ProposalError, Replicas, Role};
use convoy_journal::SnapshotMeta;
use convoy_state_machine::{Cluster, Envelope};

pub(crate) use convoy_consensus::{ProposalId, ReadId};
#[cfg(test)]
pub(crate) use in_memory::InMemoryLog;

/// A notification from the log. Events must be handled in order.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "nearly every event is a committed command"
)]
pub(crate) enum LogEvent {
    /// A snapshot replaces the applied state.
    Restored(Box<Cluster>),
    /// A command is committed. `proposal` is set if this coordinator proposed it and may be waiting
    /// for the result.
    Committed {
        proposal: Option<ProposalId>,
        envelope: Envelope,
    },
    /// The events so far cover the log up to this index.
    Applied(u64),
    MembershipCommitted(ProposalId),
    /// A proposal was rejected, or its outcome is unknown.
    Rejected(ProposalId, ProposalError),
    /// A read may be served once this index is applied, or was rejected.
    ReadReady(ReadId, Result<u64, ProposalError>),
    ReplicasChanged(Replicas),
    RoleChanged(Role),
    /// The current state should be saved as a snapshot with this metadata.
    SnapshotRequested(SnapshotMeta),
}

/// A replicated log, as the leader loop sees it. No method blocks; results arrive as [`LogEvent`]s.
pub(crate) trait Log: Send + 'static {
    /// Results in `Committed` or `Rejected`.
    fn propose(&mut self, envelope: Envelope) -> ProposalId;

    /// Starts a linearizable read. Results in `ReadReady`.
    fn read_index(&mut self) -> ReadId;

    /// Results in `MembershipCommitted` or `Rejected`.
    fn change_membership(&mut self, change: MembershipChange) -> ProposalId;

    /// Starts a transfer to the most up-to-date follower.
    fn transfer_leadership(&mut self);

    /// Results in `SnapshotRequested`, however short the log is.
    fn request_snapshot(&mut self);

    /// Writes a snapshot in the background.
    fn save_snapshot(&mut self, meta: SnapshotMeta, cluster: Cluster);

    /// Updates the coordinators' addresses from the state that was just applied.
    fn publish_addresses(&mut self, cluster: &Cluster);

    /// Records the `HOST:PORT` that another coordinator sent when it connected. It is used if
    /// neither the state nor the configuration has one: a joiner must reply to a leader that isn't
    /// in its `peers`.
    fn introduce(&mut self, _id: ReplicaId, _address: &str, _cluster: &Cluster) {}

    /// The next event that is available without waiting.
    fn next_event(&mut self) -> Option<LogEvent>;
}

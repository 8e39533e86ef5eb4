//! The requests and notifications that the Raft driver task receives from the rest of the
//! coordinator.

use std::time::Duration;

use convoy_consensus::{MembershipChange, ProposalError, ProposalId, ReadId, ReplicaId, Status};
use convoy_journal::SnapshotMeta;
use convoy_proto::raft::v1;
use tokio::sync::oneshot;

use super::snapshot_files::SnapshotError;

#[derive(Debug)]
pub(crate) enum DriverRequest {
    Propose {
        id: ProposalId,
        data: Vec<u8>,
    },
    Read(ReadId),
    Change {
        id: ProposalId,
        change: MembershipChange,
    },
    /// Transfers leadership to `to`, or else to the most up-to-date voter. Replies with the target.
    Transfer {
        to: Option<ReplicaId>,
        reply: oneshot::Sender<Result<ReplicaId, ProposalError>>,
    },
    /// Messages from another replica, in order.
    Receive(Vec<v1::RaftMessage>),
    /// Messages to this replica were lost.
    Unreachable(ReplicaId),
    /// The connection from replica `from` broke because its process exited.
    ConnectionLost {
        from: ReplicaId,
        /// Identifies the sender's data folder.
        storage_id: u64,
    },
    /// The outcome of sending a snapshot to a follower.
    SnapshotSent {
        to: ReplicaId,
        is_installed: bool,
    },
    /// Asks for a snapshot although the log is still short.
    Snapshot,
    /// The outcome of writing a snapshot of the local state.
    SnapshotWritten(Result<SnapshotMeta, SnapshotError>),
    Status(oneshot::Sender<Status>),
    /// For chaos tests: drop all traffic to and from peers for this long. `None` ends the
    /// isolation.
    Isolate(Option<Duration>),
    /// A disk operation failed elsewhere in this process, so it is unknown what is durable.
    Fail(String),
    Stop,
}

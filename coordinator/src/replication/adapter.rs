//! Adapts the Raft replica to the coordinator: passes requests to it, and translates its output
//! into events for the leader loop.
//!
//! Uses no clock, threads or sockets. In production the [`driver`](super::driver) provides time,
//! disk and network; a simulation provides its own.

use std::collections::BTreeMap;

use convoy_consensus::{
    CommittedCommand, FatalError, MessageError, Output, ProposalError, Replica, ReplicaId,
    Replicas, Role,
};
use convoy_journal::{Disk, SnapshotMeta};
use convoy_proto::raft::v1;
use convoy_state_machine::{Cluster, codec};

use super::request::DriverRequest;
use super::snapshot_files::SnapshotError;
use crate::command_log::LogEvent;

/// Ticks to wait before retrying a failed snapshot write.
const SNAPSHOT_RETRY_TICKS: u32 = 100;

/// A Raft replica with the coordinator's bookkeeping for it.
pub(crate) struct ReplicaAdapter<D: Disk> {
    replica: Replica<D>,
    snapshot: SnapshotState,
    /// The log index that a requested snapshot must reach. Reset once such a snapshot is written.
    requested_index: Option<u64>,
    /// The last index reported in a [`LogEvent::Applied`], or the replica's at the start.
    applied: u64,
    /// The last reason for rejecting each peer's messages, kept to log only changes.
    last_errors: BTreeMap<u64, String>,
}

/// A new snapshot is requested only in the `Idle` state.
#[derive(Debug, Default)]
enum SnapshotState {
    #[default]
    Idle,
    Writing,
    /// The last write failed; retry after `ticks`.
    Backoff {
        ticks: u32,
    },
}

/// Why the driver stops.
#[derive(Debug)]
pub(crate) enum StopReason {
    /// It was asked to stop, or its channels were closed.
    Requested,
    Failed(String),
}

impl From<FatalError> for StopReason {
    fn from(fatal: FatalError) -> Self {
        Self::Failed(fatal.to_string())
    }
}

impl<D: Disk> ReplicaAdapter<D> {
    pub(crate) fn new(replica: Replica<D>) -> Self {
        Self {
            applied: replica.applied(),
            replica,
            snapshot: SnapshotState::default(),
            requested_index: None,
            last_errors: BTreeMap::new(),
        }
    }

    pub(crate) fn replica_mut(&mut self) -> &mut Replica<D> {
        &mut self.replica
    }

    pub(crate) fn replica_ref(&self) -> &Replica<D> {
        &self.replica
    }

    pub(crate) fn tick(&mut self) {
        self.replica.tick();
        if let SnapshotState::Backoff { ticks } = &mut self.snapshot {
            *ticks -= 1;
            if *ticks == 0 {
                self.snapshot = SnapshotState::Idle;
            }
        }
    }

    pub(crate) fn handle_request(&mut self, request: DriverRequest) -> Result<(), StopReason> {
        match request {
            DriverRequest::Propose { id, data } => self.replica.propose(id, data),
            DriverRequest::Read(id) => self.replica.read(id),
            DriverRequest::Change { id, change } => self.replica.change_membership(id, change),
            DriverRequest::Transfer { to, reply } => {
                // The requester may be gone.
                let _ = reply.send(self.transfer(to));
            }
            DriverRequest::Receive(messages) => {
                for message in messages {
                    // The error is already logged, and the replica notifies the sender.
                    let _ = self.receive(message);
                }
            }
            DriverRequest::Unreachable(id) => self.replica.report_unreachable(id),
            DriverRequest::ConnectionLost { from, storage_id } => {
                self.replica.connection_lost(from, storage_id)
            }
            DriverRequest::SnapshotSent { to, is_installed } => {
                self.replica.snapshot_sent(to, is_installed);
            }
            DriverRequest::Snapshot => self.requested_index = Some(self.applied),
            DriverRequest::SnapshotWritten(result) => self.on_snapshot_written(result)?,
            DriverRequest::Status(reply) => {
                // The requester may be gone.
                let _ = reply.send(self.replica.status());
            }
            // Handled by the owner of the transport.
            DriverRequest::Isolate(_) => {}
            DriverRequest::Fail(reason) => return Err(StopReason::Failed(reason)),
            DriverRequest::Stop => return Err(StopReason::Requested),
        }
        Ok(())
    }

    /// Passes a peer's message to the replica, and logs a rejection unless it repeats the last one.
    pub(crate) fn receive(&mut self, message: v1::RaftMessage) -> Result<(), MessageError> {
        let from = message.from;
        let result = self.replica.receive(message);
        match &result {
            Ok(()) => {
                self.last_errors.remove(&from);
            }
            Err(error) => {
                let reason = error.to_string();
                if self.last_errors.get(&from) != Some(&reason) {
                    tracing::warn!(from, reason, "rejected a message from a coordinator");
                    self.last_errors.insert(from, reason);
                }
            }
        }
        result
    }

    /// Starts a leadership transfer to `to`, or else to the most up-to-date active voter. Returns
    /// the target.
    fn transfer(&mut self, to: Option<ReplicaId>) -> Result<ReplicaId, ProposalError> {
        let status = self.replica.status();
        // Only a leader knows who has caught up.
        if !matches!(status.role, Role::Leader { .. }) {
            let leader = status.role.leader(status.id);
            return Err(ProposalError::NotLeader { leader });
        }
        let voters = status
            .peers
            .iter()
            .filter(|peer| status.members.voters.contains(&peer.id));
        // Raft marks all peers as inactive after each check of the quorum, until they next respond.
        let best = voters.max_by_key(|peer| (peer.is_active, peer.matched));
        let to = to
            .or(best.map(|peer| peer.id))
            .ok_or_else(|| ProposalError::InvalidChange {
                reason: "there is no other voting coordinator".to_owned(),
            })?;
        self.replica.transfer_leadership(to)?;
        Ok(to)
    }

    /// Handles the result of writing a local snapshot.
    pub(crate) fn on_snapshot_written(
        &mut self,
        result: Result<SnapshotMeta, SnapshotError>,
    ) -> Result<(), FatalError> {
        let meta = match result {
            Ok(meta) => meta,
            Err(error) => {
                let reason = error.into_recoverable()?;
                tracing::warn!(
                    reason,
                    "failed to write a snapshot of the cluster state; will retry"
                );
                self.snapshot = SnapshotState::Backoff {
                    ticks: SNAPSHOT_RETRY_TICKS,
                };
                return Ok(());
            }
        };
        self.snapshot = SnapshotState::Idle;
        self.requested_index.take_if(|index| *index <= meta.index);
        tracing::info!(index = meta.index, "wrote a snapshot");
        self.replica.snapshot_written(meta)
    }

    /// Translates `output` into events, in the order in which the leader loop must handle them.
    /// `restored` is the state read from the snapshot in `output.restore`, if any.
    pub(crate) fn translate_output(
        &mut self,
        output: &Output,
        restored: Option<Cluster>,
    ) -> Result<Vec<LogEvent>, StopReason> {
        let mut events = Vec::new();
        events.extend(restored.map(|cluster| LogEvent::Restored(Box::new(cluster))));
        for committed in &output.committed {
            events.push(committed_event(committed)?);
        }
        if output.applied != self.applied {
            self.applied = output.applied;
            events.push(LogEvent::Applied(output.applied));
        }
        let changed = output.committed_changes.iter();
        events.extend(changed.map(|(id, _)| LogEvent::MembershipCommitted(*id)));
        let rejected = output.rejected.iter();
        events.extend(rejected.map(|(id, error)| LogEvent::Rejected(*id, error.clone())));
        let reads = output.reads.iter();
        events.extend(reads.map(|(id, response)| LogEvent::ReadReady(*id, response.clone())));
        if let Some(members) = &output.members {
            log_members(members);
            events.push(LogEvent::ReplicasChanged(members.clone()));
        }
        if let Some(role) = output.role {
            log_role(role);
            events.push(LogEvent::RoleChanged(role));
        }
        if (output.snapshot_due || self.requested_index.is_some())
            && matches!(self.snapshot, SnapshotState::Idle)
            && let Some(meta) = self.replica.snapshot_meta()
        {
            self.snapshot = SnapshotState::Writing;
            events.push(LogEvent::SnapshotRequested(meta));
        }
        Ok(events)
    }
}

fn log_members(members: &Replicas) {
    let (voters, learners) = (&members.voters, &members.learners);
    tracing::info!(?voters, ?learners, "members");
}

fn log_role(role: Role) {
    tracing::info!(?role, "role");
}

/// Decodes a committed command. Failing to is fatal: skipping it would make the replicas diverge.
fn committed_event(committed: &CommittedCommand) -> Result<LogEvent, StopReason> {
    let index = committed.index;
    match codec::decode_command(&committed.data) {
        Ok(envelope) => Ok(LogEvent::Committed {
            proposal: committed.proposal,
            envelope,
        }),
        Err(error) => Err(StopReason::Failed(format!(
            "committed entry {index} can't be applied: {error}"
        ))),
    }
}

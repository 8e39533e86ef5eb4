//! The replica as its coordinator uses it: what it is asked for, and what the leader loop has to know of it.
//!
//! Without clock, threads and sockets. [`driver`](super::driver) waits for time, disk and others around it; a simulation has all
//! three for itself.

use std::collections::BTreeMap;

use convoy_consensus::{
    CommittedCommand, FatalError, MessageError, Output, ProposalError, Replica, ReplicaId,
    Replicas, Role,
};
use convoy_journal::{Disk, SnapshotMeta};
use convoy_proto::raft::v1;
use convoy_state_machine::{Cluster, codec};

use super::request::Request;
use super::snapshot_files::SnapshotError;
use crate::command_log::LogEvent;

/// Ticks after a snapshot that could not be written until the next is tried.
const SNAPSHOT_RETRY_TICKS: u32 = 100;

/// A replica, and what its coordinator knows of it beyond that.
pub(crate) struct Keeper<D: Disk> {
    replica: Replica<D>,
    snapshot: SnapshotTurn,
    applied: u64,
    /// Why messages of each replica were refused; told when it changes.
    refusals: BTreeMap<u64, String>,
}

/// Whether a snapshot of the state may be asked for.
#[derive(Debug, Default)]
enum SnapshotTurn {
    #[default]
    Free,
    /// One is being written.
    Taken,
    /// The last one failed.
    After { ticks: u32 },
}

/// Why a replica is not driven any further.
#[derive(Debug)]
pub(crate) enum End {
    /// It was told to, or nobody is left to serve.
    Asked,
    Failed(String),
}

impl From<FatalError> for End {
    fn from(fatal: FatalError) -> Self {
        Self::Failed(fatal.to_string())
    }
}

impl<D: Disk> Keeper<D> {
    pub(crate) fn new(replica: Replica<D>) -> Self {
        Self {
            applied: replica.applied(),
            replica,
            snapshot: SnapshotTurn::default(),
            refusals: BTreeMap::new(),
        }
    }

    pub(crate) fn replica(&mut self) -> &mut Replica<D> {
        &mut self.replica
    }

    /// To look at.
    pub(crate) fn known(&self) -> &Replica<D> {
        &self.replica
    }

    pub(crate) fn tick(&mut self) {
        self.replica.tick();
        if let SnapshotTurn::After { ticks } = &mut self.snapshot {
            *ticks -= 1;
            if *ticks == 0 {
                self.snapshot = SnapshotTurn::Free;
            }
        }
    }

    pub(crate) fn take(&mut self, request: Request) -> Result<(), End> {
        match request {
            Request::Propose { id, data } => self.replica.propose(id, data),
            Request::Read(id) => self.replica.read(id),
            Request::Change { id, change } => self.replica.change_membership(id, change),
            Request::Transfer { to, reply } => {
                // Whoever asked may be gone.
                let _ = reply.send(self.transfer(to));
            }
            Request::Receive(messages) => {
                for message in messages {
                    // Said already, and whoever sent it hears of it from the replica.
                    let _ = self.receive(message);
                }
            }
            Request::Unreachable(id) => self.replica.report_unreachable(id),
            Request::ConnectionLost { from, birth } => self.replica.connection_lost(from, birth),
            Request::SnapshotSent { to, is_in_place } => {
                self.replica.snapshot_sent(to, is_in_place);
            }
            Request::SnapshotWritten(written) => self.snapshot_written(written)?,
            Request::Status(reply) => {
                // Whoever asked may be gone.
                let _ = reply.send(self.replica.status());
            }
            // Whoever owns the ways to others does that.
            Request::Isolate(_) => {}
            Request::Fail(reason) => return Err(End::Failed(reason)),
            Request::Stop => return Err(End::Asked),
        }
        Ok(())
    }

    pub(crate) fn receive(&mut self, message: v1::RaftMessage) -> Result<(), MessageError> {
        let from = message.from;
        let received = self.replica.receive(message);
        match &received {
            Ok(()) => {
                self.refusals.remove(&from);
            }
            Err(refused) => {
                let reason = refused.to_string();
                if self.refusals.get(&from) != Some(&reason) {
                    tracing::warn!(from, reason, "message of a coordinator refused");
                    self.refusals.insert(from, reason);
                }
            }
        }
        received
    }

    /// To whom leadership was offered.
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
            .filter(|peer| peer.is_active && status.members.voters.contains(&peer.id));
        let best = voters.max_by_key(|peer| peer.matched).map(|peer| peer.id);
        let to = to.or(best).ok_or_else(|| ProposalError::InvalidChange {
            reason: "no other coordinator that votes was heard of lately".to_owned(),
        })?;
        self.replica.transfer_leadership(to)?;
        Ok(to)
    }

    /// A snapshot of the state is in place, or could not be written.
    pub(crate) fn snapshot_written(
        &mut self,
        written: Result<SnapshotMeta, SnapshotError>,
    ) -> Result<(), FatalError> {
        let meta = match written {
            Ok(meta) => meta,
            Err(error) => {
                let reason = error.borne()?;
                tracing::warn!(reason, "no snapshot was written; it is tried again");
                self.snapshot = SnapshotTurn::After {
                    ticks: SNAPSHOT_RETRY_TICKS,
                };
                return Ok(());
            }
        };
        self.snapshot = SnapshotTurn::Free;
        tracing::info!(index = meta.index, "snapshot of the state written");
        self.replica.snapshot_written(meta)
    }

    /// What the leader loop has to know of `output`, in the order in which it has to. `restored` is the state of the snapshot that
    /// `output` names, if it names one.
    pub(crate) fn events_of(
        &mut self,
        output: &Output,
        restored: Option<Cluster>,
    ) -> Result<Vec<LogEvent>, End> {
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
        events.extend(changed.map(|(id, _)| LogEvent::Changed(*id)));
        let rejected = output.rejected.iter();
        events.extend(rejected.map(|(id, why)| LogEvent::Rejected(*id, why.clone())));
        let reads = output.reads.iter();
        events.extend(reads.map(|(id, answer)| LogEvent::ReadReady(*id, answer.clone())));
        if let Some(members) = &output.members {
            log_members(members);
            events.push(LogEvent::ReplicasChanged(members.clone()));
        }
        if let Some(role) = output.role {
            log_role(role);
            events.push(LogEvent::RoleChanged(role));
        }
        if output.snapshot_due
            && matches!(self.snapshot, SnapshotTurn::Free)
            && let Some(meta) = self.replica.snapshot_meta()
        {
            self.snapshot = SnapshotTurn::Taken;
            events.push(LogEvent::SnapshotWanted(meta));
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

fn committed_event(committed: &CommittedCommand) -> Result<LogEvent, End> {
    let index = committed.index;
    match codec::decode_command(&committed.data) {
        Ok(envelope) => Ok(LogEvent::Committed {
            proposal: committed.proposal,
            envelope,
        }),
        Err(error) => Err(End::Failed(format!(
            "committed entry {index} can't be applied: {error}"
        ))),
    }
}

//! Replaces the Raft driver task in simulations, which provide the replica's time, disk and
//! network.

use std::collections::BTreeMap;

use bytes::Bytes;
use convoy_consensus::{
    FatalError, MessageError, Output, Replica, ReplicaId, ReplicaStartup, Role,
};
use convoy_journal::{Disk, SnapshotMeta};
use convoy_proto::raft::v1;
use convoy_state_machine::Cluster;
use convoy_state_machine::replica;
use tokio::sync::{mpsc, watch};

use super::adapter::{ReplicaAdapter, StopReason};
use super::directory::{Addresses, Directory};
use super::log::{MAX_QUEUED_REQUESTS, ReplicatedLog};
use super::request::DriverRequest;
use super::snapshot_files::{SnapshotError, SnapshotInProgress};
use super::{ReplicaHandle, snapshot_files};
use crate::command_log::LogEvent;

/// A replica with its queues of requests and of snapshots to write.
pub(crate) struct SimulatedReplica<D: Disk> {
    pub(crate) adapter: ReplicaAdapter<D>,
    requests: mpsc::Receiver<DriverRequest>,
    saves: mpsc::UnboundedReceiver<(SnapshotMeta, Cluster)>,
    roles: watch::Sender<Role>,
}

/// The initial state and the handles that the rest of the coordinator needs.
pub(crate) struct SimulatedHandles {
    pub(crate) log: ReplicatedLog,
    pub(crate) directory: Directory,
    pub(crate) handle: ReplicaHandle,
    pub(crate) cluster: Cluster,
    pub(crate) introduction: (ReplicaId, replica::Replica),
}

/// A fatal error that terminates a simulated coordinator.
#[derive(Debug, thiserror::Error)]
pub enum CoordinatorFailure {
    /// The Raft replica failed.
    #[error(transparent)]
    Replica(#[from] FatalError),
    /// A snapshot can't be read.
    #[error("{0}")]
    Snapshot(String),
    /// The log has an entry that this build does not understand, or the replica was asked to stop.
    #[error("{0}")]
    Log(String),
}

/// The `HOST:PORT` of a simulated coordinator.
pub(crate) fn simulated_address(id: ReplicaId) -> String {
    format!("coordinator-{}:7700", id.0)
}

impl<D: Disk> SimulatedReplica<D> {
    /// Starts from the snapshot on the replica's disk, if there is one.
    pub(crate) fn new(
        replica: Replica<D>,
        start: &ReplicaStartup,
    ) -> Result<(Self, SimulatedHandles), CoordinatorFailure> {
        let own_id = replica.id();
        let cluster = match &start.restore {
            Some(meta) => read_snapshot(&replica, meta)?,
            None => Cluster::default(),
        };
        let (requests, inbox) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let (save, saves) = mpsc::unbounded_channel();
        let (roles, role) = watch::channel(replica.role());
        let (addresses, address_receiver) = watch::channel(Addresses::default());
        let save = move |meta, cluster| {
            // The receiver exists as long as the log does.
            let _ = save.send((meta, cluster));
        };
        let description = replica::Replica::new(simulated_address(own_id), crate::BUILD.to_owned());
        let handles = SimulatedHandles {
            log: ReplicatedLog::new(
                requests.clone(),
                Box::new(save),
                addresses,
                BTreeMap::default(),
            ),
            directory: Directory::new(own_id, role, address_receiver),
            handle: ReplicaHandle::new(requests),
            cluster,
            introduction: (own_id, description),
        };
        let replica = Self {
            adapter: ReplicaAdapter::new(replica),
            requests: inbox,
            saves,
            roles,
        };
        Ok((replica, handles))
    }

    pub(crate) fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    pub(crate) fn receive(&mut self, message: v1::RaftMessage) -> Result<(), MessageError> {
        self.adapter.receive(message)
    }

    /// Handles the queued requests and performs the pending work, like the real driver.
    pub(crate) fn advance(
        &mut self,
        send: &mut dyn FnMut(ReplicaId, v1::RaftMessage),
    ) -> Result<(Output, Vec<LogEvent>), CoordinatorFailure> {
        while let Ok(request) = self.requests.try_recv() {
            self.adapter.handle_request(request)?;
        }
        let mut output = Output::default();
        let replica = self.adapter.replica_mut();
        replica.advance(send, &mut output)?;
        let restored = match &output.restore {
            Some(meta) => Some(read_snapshot(replica, meta)?),
            None => None,
        };
        let events = self.adapter.translate_output(&output, restored)?;
        if let Some(role) = output.role {
            self.roles.send_replace(role);
        }
        Ok((output, events))
    }

    /// Starts the next queued background snapshot write, if any.
    pub(crate) fn start_snapshot(&mut self) -> Option<SnapshotInProgress<D>> {
        let (meta, cluster) = self.saves.try_recv().ok()?;
        let snapshots = self.adapter.replica_ref().snapshots();
        Some(SnapshotInProgress::start(&snapshots, meta, &cluster))
    }

    /// Installs a snapshot received from the leader.
    pub(crate) fn install(&self, meta: SnapshotMeta, state: Bytes) -> Result<(), SnapshotError> {
        // The empty piece marks the end of the snapshot.
        let pieces = [state, Bytes::new()].into_iter();
        snapshot_files::install(&self.adapter.replica_ref().snapshots(), meta, pieces)
    }
}

fn read_snapshot<D: Disk>(
    replica: &Replica<D>,
    meta: &SnapshotMeta,
) -> Result<Cluster, CoordinatorFailure> {
    snapshot_files::read(&replica.snapshots(), meta)
        .map_err(|error| CoordinatorFailure::Snapshot(error.to_string()))
}

impl From<StopReason> for CoordinatorFailure {
    fn from(stop: StopReason) -> Self {
        match stop {
            StopReason::Requested => Self::Log("the replica was asked to stop".to_owned()),
            StopReason::Failed(reason) => Self::Log(reason),
        }
    }
}

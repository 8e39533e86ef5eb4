//! A replica whose time, disk and ways to others are a simulation's.

use std::collections::BTreeMap;

use bytes::Bytes;
use convoy_consensus::{
    FatalError, MessageError, Output, Replica, ReplicaId, ReplicaStartup, Role,
};
use convoy_journal::{Disk, SnapshotMeta};
use convoy_proto::raft::v1;
use convoy_state_machine::Cluster;
use convoy_state_machine::replica;
use convoy_state_machine::version::ClusterVersion;
use tokio::sync::{mpsc, watch};

use super::directory::{Addresses, Directory};
use super::keeper::{End, Keeper};
use super::log::{QUEUED_REQUESTS, ReplicatedLog};
use super::request::Request;
use super::snapshot_files::{SnapshotError, Writing};
use super::{ReplicaHandle, snapshot_files};
use crate::command_log::LogEvent;

/// A replica with its keeper, and what its coordinator asks of them.
pub(crate) struct SimulatedReplica<D: Disk> {
    pub(crate) keeper: Keeper<D>,
    requests: mpsc::Receiver<Request>,
    saves: mpsc::UnboundedReceiver<(SnapshotMeta, Cluster)>,
    roles: watch::Sender<Role>,
}

/// Everybody's end of it.
pub(crate) struct Ends {
    pub(crate) log: ReplicatedLog,
    pub(crate) directory: Directory,
    pub(crate) handle: ReplicaHandle,
    pub(crate) cluster: Cluster,
    pub(crate) introduction: (ReplicaId, replica::Replica),
}

/// Why a coordinator can't go on, which ends its process.
#[derive(Debug, thiserror::Error)]
pub enum Broken {
    /// Its replica can't.
    #[error(transparent)]
    Replica(#[from] FatalError),
    /// A snapshot can't be read.
    #[error("{0}")]
    Snapshot(String),
    /// The log holds what it does not know, or it was told to end.
    #[error("{0}")]
    Log(String),
}

/// Where a coordinator of a simulation is reached: `HOST:PORT`.
pub(crate) fn address_of(id: ReplicaId) -> String {
    format!("coordinator-{}:7700", id.0)
}

impl<D: Disk> SimulatedReplica<D> {
    /// On what its disk held.
    pub(crate) fn new(
        replica: Replica<D>,
        start: &ReplicaStartup,
        supports: ClusterVersion,
    ) -> Result<(Self, Ends), Broken> {
        let own = replica.id();
        let cluster = match &start.restore {
            Some(meta) => read(&replica, meta)?,
            None => Cluster::default(),
        };
        let (requests, inbox) = mpsc::channel(QUEUED_REQUESTS);
        let (save, saves) = mpsc::unbounded_channel();
        let (roles, role) = watch::channel(replica.role());
        let (addresses, known) = watch::channel(Addresses::default());
        let save = move |meta, cluster| {
            // Whoever takes it lives as long as the log.
            let _ = save.send((meta, cluster));
        };
        let described = replica::Replica {
            raft_address: address_of(own),
            api_address: address_of(own),
            build: crate::BUILD.to_owned(),
            supports,
        };
        let ends = Ends {
            log: ReplicatedLog::new(
                requests.clone(),
                Box::new(save),
                addresses,
                BTreeMap::default(),
            ),
            directory: Directory::new(own, role, known),
            handle: ReplicaHandle::new(requests),
            cluster,
            introduction: (own, described),
        };
        let replica = Self {
            keeper: Keeper::new(replica),
            requests: inbox,
            saves,
            roles,
        };
        Ok((replica, ends))
    }

    /// Whether its coordinator asked for something that was not looked at yet.
    pub(crate) fn is_asked(&self) -> bool {
        !self.requests.is_empty()
    }

    pub(crate) fn receive(&mut self, message: v1::RaftMessage) -> Result<(), MessageError> {
        self.keeper.receive(message)
    }

    /// Does what is due, as the driver of a real one does.
    pub(crate) fn advance(
        &mut self,
        send: &mut dyn FnMut(ReplicaId, v1::RaftMessage),
    ) -> Result<(Output, Vec<LogEvent>), Broken> {
        while let Ok(request) = self.requests.try_recv() {
            self.keeper.take(request)?;
        }
        let mut output = Output::default();
        let replica = self.keeper.replica();
        replica.advance(send, &mut output)?;
        let restored = match &output.restore {
            Some(meta) => Some(read(replica, meta)?),
            None => None,
        };
        let events = self.keeper.events_of(&output, restored)?;
        if let Some(role) = output.role {
            self.roles.send_replace(role);
        }
        Ok((output, events))
    }

    /// Begins to write a state that is to be written beside everything else.
    pub(crate) fn begin_save(&mut self) -> Option<Writing<D>> {
        let (meta, cluster) = self.saves.try_recv().ok()?;
        let snapshots = self.keeper.known().snapshots();
        Some(Writing::begin(&snapshots, meta, &cluster))
    }

    /// A leader's snapshot came.
    pub(crate) fn install(&self, meta: SnapshotMeta, state: Bytes) -> Result<(), SnapshotError> {
        let pieces = [state, Bytes::new()].into_iter();
        snapshot_files::install(&self.keeper.known().snapshots(), meta, pieces)
    }
}

fn read<D: Disk>(replica: &Replica<D>, meta: &SnapshotMeta) -> Result<Cluster, Broken> {
    snapshot_files::read(&replica.snapshots(), meta)
        .map_err(|error| Broken::Snapshot(error.to_string()))
}

impl From<End> for Broken {
    fn from(end: End) -> Self {
        match end {
            End::Asked => Self::Log("it was told to end".to_owned()),
            End::Failed(reason) => Self::Log(reason),
        }
    }
}

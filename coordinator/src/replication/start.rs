//! Starts the Raft replica: opens its data folder, loads the state and spawns the driver task.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use convoy_access::tls::Credentials;
use convoy_common::address::CoordinatorAddress;
use convoy_consensus::{
    ProposalError, Replica, ReplicaConfig, ReplicaError, ReplicaId, ReplicaStartup, Status,
};
use convoy_journal::{JournalError, RealDisk, Snapshots};
use convoy_proto::raft::v1;
use convoy_state_machine::Cluster;
use convoy_state_machine::replica;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use super::adapter::ReplicaAdapter;
use super::directory::{Addresses, Directory};
use super::driver::Driver;
use super::failure::FatalErrorHandler;
use super::log::{MAX_QUEUED_REQUESTS, ReplicatedLog};
use super::outbox::{Outbox, TransportContext};
use super::request::DriverRequest;
use super::service::{self, RaftService};
use super::snapshot_files;
use super::streams::IncomingStreams;
use crate::command_log::LogEvent;
use crate::config::{ReplicaSettings, StartMode};
use crate::leader::Event;

/// Capacity of the event queue to the leader loop. The driver waits when it is full.
const MAX_QUEUED_EVENT_BATCHES: usize = 256;

/// Why the replica failed to start. `folder` is its data folder.
#[derive(Debug, thiserror::Error)]
pub enum ReplicationError {
    /// The data folder or its contents cannot be accessed.
    #[error("{}: {source}", folder.display())]
    Disk {
        folder: PathBuf,
        source: JournalError,
    },
    /// The log cannot be opened, or belongs to a different replica.
    #[error("{}: {source}", folder.display())]
    Replica {
        folder: PathBuf,
        source: ReplicaError,
    },
    /// `--create-cluster` was given, but the folder already holds data.
    #[error(
        "cannot create a cluster: {} already holds the data of coordinator {id}; start without --create-cluster", folder.display()
    )]
    AlreadyCreated { folder: PathBuf, id: ReplicaId },
    /// The folder is empty, but `--create-cluster` was not given.
    #[error(
        "{} is empty. If this is the first start of a new cluster, start each of its coordinators once with --create-cluster. If coordinator {id} used this folder before, its data is lost and it needs a new id. Run `convoy cluster replace {} NEW_ID ADDRESS`, then start the coordinator with the new id and `join = true`", folder.display(), id.0
    )]
    Empty { folder: PathBuf, id: ReplicaId },
    /// The state can't be read.
    #[error("{}: {reason}", folder.display())]
    State { folder: PathBuf, reason: String },
}

pub(crate) struct ReplicationParams {
    pub(crate) settings: ReplicaSettings,
    /// The state of a new cluster, used if there is no snapshot.
    pub(crate) initial: Cluster,
    /// The address at which peers reach this coordinator.
    pub(crate) advertised: CoordinatorAddress,
    pub(crate) credentials: Credentials,
    pub(crate) failure: FatalErrorHandler,
    pub(crate) leader_inbox: mpsc::Sender<Event>,
    pub(crate) stopping: watch::Receiver<bool>,
}

/// A running replica, with the handles that the rest of the coordinator needs.
pub(crate) struct StartedReplica {
    pub(crate) replication: Replication,
    pub(crate) log: ReplicatedLog,
    pub(crate) events: mpsc::Receiver<Vec<LogEvent>>,
    pub(crate) cluster: Cluster,
    pub(crate) service: RaftService,
    pub(crate) directory: Directory,
    /// The id and description that this coordinator announces to its peers.
    pub(crate) introduction: (ReplicaId, replica::Replica),
}

/// Owns the driver task.
#[derive(Debug)]
pub(crate) struct Replication {
    requests: mpsc::Sender<DriverRequest>,
    driver: JoinHandle<()>,
}

/// A cloneable handle for sending requests to the driver.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaHandle(mpsc::Sender<DriverRequest>);

impl ReplicaHandle {
    pub(super) fn new(requests: mpsc::Sender<DriverRequest>) -> Self {
        Self(requests)
    }

    /// `None` once the driver has stopped.
    pub(crate) async fn status(&self) -> Option<Status> {
        let (reply, response) = oneshot::channel();
        self.0.send(DriverRequest::Status(reply)).await.ok()?;
        response.await.ok()
    }

    /// Starts a leadership transfer and returns its target.
    pub(crate) async fn transfer(&self, to: Option<ReplicaId>) -> Result<ReplicaId, ProposalError> {
        let (reply, response) = oneshot::channel();
        let sent = self.0.send(DriverRequest::Transfer { to, reply }).await;
        sent.map_err(|_| ProposalError::Stopped)?;
        response.await.map_err(|_| ProposalError::Stopped)?
    }

    /// Isolates the replica from its peers for `duration`. `None` ends the isolation.
    pub(crate) async fn isolate(&self, duration: Option<Duration>) {
        // A stopped driver is isolated anyway.
        let _ = self.0.send(DriverRequest::Isolate(duration)).await;
    }
}

impl Replication {
    fn spawn(driver: Driver, requests: mpsc::Sender<DriverRequest>) -> Self {
        let fatal_error_handler = driver.failure.clone();
        let driver = fatal_error_handler.supervise("Raft task", driver.run());
        Self { requests, driver }
    }

    pub(crate) fn handle(&self) -> ReplicaHandle {
        ReplicaHandle(self.requests.clone())
    }

    /// Stops the driver. The data folder is unlocked when this returns.
    pub(crate) async fn stop(self) {
        // The driver may have stopped already.
        let _ = self.requests.send(DriverRequest::Stop).await;
        // The driver reports its own errors.
        let _ = self.driver.await;
    }
}

impl ReplicationParams {
    /// Starts the replica on the current tokio runtime.
    ///
    /// # Errors
    /// If the data folder is unusable, or does not match the start mode.
    pub(crate) fn start(self) -> Result<StartedReplica, ReplicationError> {
        let Self {
            settings,
            initial,
            advertised,
            credentials,
            failure: fatal_error_handler,
            leader_inbox,
            stopping,
        } = self;
        let (replica, start) = open(&settings)?;
        let snapshots = replica.snapshots();
        let cluster = load_state(&settings, &start, &snapshots, initial)?;
        let own_id = replica.id();
        let (requests, inbox) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let (events, event_receiver) = mpsc::channel(MAX_QUEUED_EVENT_BATCHES);
        let (roles, role) = watch::channel(replica.role());
        let mut configured = settings.peers.clone();
        configured.insert(own_id, advertised.clone());
        let (addresses, address_receiver) =
            watch::channel(Addresses::from_iter(configured.clone()));
        let introduction = introduction(&settings, &advertised);
        let transport = TransportContext {
            introduction: introduction.clone(),
            addresses: address_receiver.clone(),
            credentials,
            requests: requests.clone(),
        };
        let directory = Directory::new(own_id, role, address_receiver);
        let raft = RaftService {
            cluster: settings.cluster,
            requests: requests.clone(),
            events: leader_inbox,
            snapshots: snapshots.clone(),
            installing: Arc::new(Semaphore::new(1)),
            streams: IncomingStreams::default(),
            directory: directory.clone(),
            election_timeout: settings.raft_tick * settings.election_ticks,
            stopping,
        };
        let driver = Driver {
            adapter: ReplicaAdapter::new(replica),
            tick_period: settings.raft_tick,
            requests: inbox,
            events,
            roles,
            outbox: Outbox::new(transport),
            failure: fatal_error_handler,
        };
        let save = snapshot_files::background_writer(snapshots, requests.clone());
        Ok(StartedReplica {
            log: ReplicatedLog::new(requests.clone(), save, addresses, configured),
            replication: Replication::spawn(driver, requests),
            events: event_receiver,
            cluster,
            service: raft,
            directory,
            introduction: (own_id, service::replica_from_introduction(introduction)),
        })
    }
}

fn open(
    settings: &ReplicaSettings,
) -> Result<(Replica<RealDisk>, ReplicaStartup), ReplicationError> {
    let folder = &settings.data_dir;
    let disk = RealDisk::open(folder).map_err(|source| ReplicationError::Disk {
        folder: folder.clone(),
        source,
    })?;
    let (disk, config) = (Arc::new(disk), config(settings));
    let opened = match settings.start_mode {
        StartMode::Create => {
            let mut voters: Vec<ReplicaId> = settings.peers.keys().copied().collect();
            voters.push(settings.id);
            Replica::create(disk, config, &voters)
        }
        StartMode::Open => Replica::open(disk, config),
        // A joiner opens its log if it has one. Otherwise it creates one without voters, and learns
        // the members from the leader.
        StartMode::Join => match Replica::open(Arc::clone(&disk), config) {
            Err(ReplicaError::NotCreated { .. }) => Replica::create(disk, config, &[]),
            opened => opened,
        },
    };
    opened.map_err(|source| {
        let folder = folder.clone();
        if let ReplicaError::AlreadyCreated { id } = source {
            return ReplicationError::AlreadyCreated { folder, id };
        }
        if let ReplicaError::NotCreated { id } = source {
            return ReplicationError::Empty { folder, id };
        }
        ReplicationError::Replica { folder, source }
    })
}

fn config(settings: &ReplicaSettings) -> ReplicaConfig {
    ReplicaConfig {
        id: settings.id,
        cluster: settings.cluster,
        tick: settings.raft_tick,
        election_ticks: settings.election_ticks,
        heartbeat_ticks: settings.heartbeat_ticks,
        seed: crate::random::random_u64(),
        limits: settings.limits,
    }
}

fn load_state(
    settings: &ReplicaSettings,
    start: &ReplicaStartup,
    snapshots: &Snapshots<RealDisk>,
    initial: Cluster,
) -> Result<Cluster, ReplicationError> {
    if start.torn_bytes > 0 {
        let bytes = start.torn_bytes;
        tracing::warn!(
            bytes,
            "discarded an incomplete write at the end of the Raft log; no acknowledged data was \
             lost"
        );
    }
    for file in &start.quarantined {
        tracing::warn!(
            file,
            "a damaged snapshot was set aside; the state is restored from an older snapshot and \
             the log"
        );
    }
    let Some(meta) = &start.restore else {
        return Ok(initial);
    };
    snapshot_files::read(snapshots, meta).map_err(|error| ReplicationError::State {
        folder: settings.data_dir.clone(),
        reason: error.to_string(),
    })
}

fn introduction(settings: &ReplicaSettings, advertised: &CoordinatorAddress) -> v1::Introduction {
    let address = format!("{}:{}", advertised.host(), advertised.port());
    v1::Introduction {
        cluster: settings.cluster,
        replica: settings.id.0,
        raft_address: address.clone(),
        api_address: address,
        build: crate::BUILD.to_owned(),
    }
}

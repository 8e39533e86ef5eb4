//! Starts and connects a coordinator's leader loop, server and Raft replica, and shuts them down in
//! the right order.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use convoy_access::gate::Gate;
use convoy_access::tls::{Acceptor, Protocols};
use convoy_state_machine::Cluster;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use super::{ShutdownMode, StartError};
use crate::api;
use crate::chaos::Chaos;
use crate::config::CoordinatorSettings;
use crate::event_source::EventSource;
use crate::leader::{Event, Leader, LeaderParams, run};
use crate::migrations::StoredNetworks;
use crate::replication::{Directory, FatalErrorHandler, Replication, ReplicationParams};
use crate::traces::Traces;
use crate::webhooks::Webhooks;

/// The capacity of the leader loop's inbox. It is enough for a burst of one report from each of
/// many agents and workers. Senders wait when it is full.
const EVENT_QUEUE_CAPACITY: usize = 4_096;

/// How long connections may take to end in a shutdown, before they are cut.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a shutdown waits for another coordinator to take over: two default election timeouts
/// plus an fsync on a slow disk. Waiting longer wouldn't help.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// The running tasks of a coordinator, all on the current runtime.
pub(super) struct Components {
    address: SocketAddr,
    events: mpsc::Sender<Event>,
    stopping: watch::Sender<bool>,
    stop_server: oneshot::Sender<()>,
    leader: JoinHandle<()>,
    server: JoinHandle<()>,
    replication: Replication,
    directory: Directory,
    newest_event: watch::Receiver<u64>,
    traces: Option<Traces>,
    webhook_tasks: JoinSet<()>,
}

impl Components {
    pub(super) async fn start(settings: CoordinatorSettings) -> Result<Self, StartError> {
        let (collector, cluster) = (settings.collector.clone(), settings.replica.cluster);
        if let Some(identity) = settings.access.identity() {
            tokio::spawn(settings.certificates.clone().renew(identity.clone()));
        }
        let (listener, address, acceptor) = listen(&settings).await?;
        let webhooks = Webhooks::new(&settings.cluster_name, &settings.webhooks);
        let long_wait = settings.timings.long_wait;
        let mut components =
            Self::assemble(settings, listener, address, acceptor, webhooks.clone())?;
        tracing::info!(address = %components.address, "coordinator listens");
        let source = EventSource {
            events: components.events.clone(),
            newest_event: components.newest_event.clone(),
            directory: components.directory.clone(),
        };
        components.webhook_tasks = webhooks.start(long_wait, &source);
        components.traces =
            collector.and_then(|collector| Traces::start(&collector, cluster, source));
        Ok(components)
    }

    fn assemble(
        settings: CoordinatorSettings,
        listener: TcpListener,
        address: SocketAddr,
        acceptor: Acceptor,
        webhooks: Webhooks,
    ) -> Result<Self, StartError> {
        let (events, inbox) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let (stopping, stopping_rx) = watch::channel(false);
        let (newest_event, newest_event_rx) = watch::channel(0);
        let (accounts, accounts_rx) = watch::channel(Default::default());
        let on_failure = FatalErrorHandler::new(settings.failures);
        let networks = StoredNetworks::new(&settings.replica.data_dir);
        let started = ReplicationParams {
            settings: settings.replica,
            initial: initial_state(settings.first_job),
            advertised: settings.advertised.unwrap_or_else(|| address.into()),
            credentials: settings.access.credentials(),
            failure: on_failure.clone(),
            leader_inbox: events.clone(),
            stopping: stopping_rx,
        }
        .start()?;
        let (replica, directory) = (started.replication.handle(), started.directory);
        let leader = Leader::new(LeaderParams {
            log: started.log,
            cluster: started.cluster,
            directory: directory.clone(),
            introduction: started.introduction,
            timings: settings.timings.clone(),
            shutdown_stops_agents: settings.shutdown_stops_agents,
            is_single_run: settings.first_job.is_some(),
            failure: on_failure.clone(),
            newest_event,
            accounts,
        });
        let (stop_server, stopped) = oneshot::channel();
        let serve_params = api::ServeParams {
            listener,
            hello_timeout: settings.timings.hello_timeout,
            acceptor,
            gate: Gate::new(settings.access, accounts_rx),
            cluster_name: settings.cluster_name,
            certificates: settings.certificates,
            events: events.clone(),
            directory: directory.clone(),
            replica: replica.clone(),
            raft: started.service,
            chaos: Chaos::new(settings.allow_chaos, directory.own_id(), replica),
            newest_event: newest_event_rx.clone(),
            networks,
            webhooks,
            local_outputs: settings.local_outputs,
        };
        Ok(Self {
            address,
            events,
            stopping,
            stop_server,
            leader: on_failure.supervise("leader loop", run(leader, started.events, inbox)),
            server: on_failure.supervise("server", api::serve(serve_params, stopped)),
            replication: started.replication,
            directory,
            newest_event: newest_event_rx,
            traces: None,
            webhook_tasks: JoinSet::new(),
        })
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) async fn shutdown(mut self, mode: ShutdownMode) {
        self.webhook_tasks.abort_all();
        // Flush traces while still the leader. The next leader sends whatever remains.
        if let Some(traces) = self.traces.take() {
            traces.finish().await;
        }
        if mode == ShutdownMode::TransferLeadership {
            self.transfer_leadership().await;
        }
        let Self {
            events,
            stopping,
            stop_server,
            leader,
            mut server,
            replication,
            ..
        } = self;
        // The leader loop stops first, which closes the sessions, so that the server can drain. The
        // replica stops last. Errors are ignored: a task may already have panicked.
        let _ = events.send(Event::Shutdown).await;
        let _ = leader.await;
        stopping.send_replace(true);
        let _ = stop_server.send(());
        if timeout(DRAIN_TIMEOUT, &mut server).await.is_err() {
            server.abort();
            let _ = server.await;
        }
        replication.stop().await;
    }

    async fn transfer_leadership(&self) {
        if !self.directory.is_leader() {
            return;
        }
        // `None` lets the replica choose the follower that takes over.
        match self.replication.handle().transfer(None).await {
            Err(reason) => {
                tracing::info!(why = %reason, "could not transfer leadership before shutting down")
            }
            Ok(to) => {
                let mut directory = self.directory.clone();
                match timeout(TRANSFER_TIMEOUT, directory.wait_for_other_leader()).await {
                    Ok(leader) => tracing::info!(?leader, "another leads"),
                    Err(_) => {
                        tracing::warn!(%to, limit = ?TRANSFER_TIMEOUT, "no other coordinator took over as leader in time; shutting down anyway")
                    }
                }
            }
        }
    }
}

fn initial_state(first_job: Option<u64>) -> Cluster {
    first_job.map_or_else(Cluster::default, Cluster::for_single_run)
}

async fn listen(
    settings: &CoordinatorSettings,
) -> Result<(TcpListener, SocketAddr, Acceptor), StartError> {
    let requested = settings.listen;
    settings.access.check_listen(requested.ip())?;
    let listen_error = |error: io::Error| StartError::from_listen_error(requested, &error);
    let listener = bind(requested).map_err(listen_error)?;
    let address = listener.local_addr().map_err(listen_error)?;
    let acceptor = Acceptor::new(&settings.access, Protocols::Http1And2);
    Ok((listener, address, acceptor.map_err(StartError::Thread)?))
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    /// Linux's default limit. With tokio's 128, many agents connecting at once lose packets and
    /// wait for seconds.
    const BACKLOG: u32 = 4_096;
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

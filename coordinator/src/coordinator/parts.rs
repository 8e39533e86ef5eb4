//! The parts of a coordinator: leader loop, server and replica, how they begin and in which order they end.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use convoy_access::gate::Gate;
use convoy_access::tls::{Acceptor, Protocols};
use convoy_state_machine::Cluster;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{StartError, Successor};
use crate::api;
use crate::chaos::Chaos;
use crate::config::CoordinatorSettings;
use crate::leader::{Beginning, Event, Leader, run};
use crate::replication::{Directory, Failure, Replication, StartReplication};
use crate::traces::{Source, Traces};

/// Events that wait for the leader; peers wait when it is full. Enough for a burst of one report from each of many peers.
const EVENT_QUEUE: usize = 4_096;

/// How long connections may take to end in a shutdown, before they are cut.
const DRAIN: Duration = Duration::from_secs(2);

/// How long another may take to lead in a shutdown. Two election timeouts of the defaults and a fsync on a slow disk; whoever
/// waits longer learns no more.
const HAND_OVER: Duration = Duration::from_secs(3);

/// All of them, on the current runtime.
pub(super) struct Parts {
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
}

impl Parts {
    pub(super) async fn start(settings: CoordinatorSettings) -> Result<Self, StartError> {
        let (collector, cluster) = (settings.collector.clone(), settings.replica.cluster);
        if let Some(identity) = settings.access.identity() {
            tokio::spawn(settings.certificates.clone().renew(identity.clone()));
        }
        let mut parts = Self::assemble(settings).await?;
        tracing::info!(address = %parts.address, "coordinator listens");
        parts.traces = collector.and_then(|collector| {
            let source = Source {
                cluster,
                events: parts.events.clone(),
                newest_event: parts.newest_event.clone(),
                directory: parts.directory.clone(),
            };
            Traces::start(&collector, source)
        });
        Ok(parts)
    }

    async fn assemble(settings: CoordinatorSettings) -> Result<Self, StartError> {
        let (listener, address, acceptor) = listen(&settings).await?;
        let (events, inbox) = mpsc::channel(EVENT_QUEUE);
        let (stopping, stops) = watch::channel(false);
        let (newest_event, events_known) = watch::channel(0);
        let (accounts, accounts_known) = watch::channel(Default::default());
        let failure = Failure::of(settings.failures);
        let networks = settings.replica.data_dir.join("networks");
        let started = StartReplication {
            settings: settings.replica,
            initial: first_state(settings.first_job),
            advertised: settings.advertised.unwrap_or_else(|| address.into()),
            credentials: settings.access.credentials(),
            failure: failure.clone(),
            leader_inbox: events.clone(),
            stopping: stops,
        }
        .start()?;
        let (replica, directory) = (started.replication.handle(), started.directory);
        let leader = Leader::new(Beginning {
            log: started.log,
            cluster: started.cluster,
            directory: directory.clone(),
            introduction: started.introduction,
            timings: settings.timings.clone(),
            shutdown_ends_agents: settings.shutdown_ends_agents,
            is_run: settings.first_job.is_some(),
            failure: failure.clone(),
            newest_event,
            accounts,
        });
        let (stop_server, stopped) = oneshot::channel();
        let serving = api::Serving {
            listener,
            hello: settings.timings.hello,
            acceptor,
            gate: Gate::new(settings.access, accounts_known),
            cluster_name: settings.cluster_name,
            certificate_lifetime_s: settings.certificates.lifetime_s,
            events: events.clone(),
            directory: directory.clone(),
            replica: replica.clone(),
            raft: started.service,
            chaos: Chaos::of(settings.allow_chaos, directory.own_id(), replica),
            newest_event: events_known.clone(),
            networks,
        };
        Ok(Self {
            address,
            events,
            stopping,
            stop_server,
            leader: failure.supervise("leader loop", run(leader, started.events, inbox)),
            server: failure.supervise("server", api::serve(serving, stopped)),
            replication: started.replication,
            directory,
            newest_event: events_known,
            traces: None,
        })
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) async fn shutdown(mut self, successor: Successor) {
        // While this one leads: the next sends what was left.
        if let Some(traces) = self.traces.take() {
            traces.finish().await;
        }
        if successor == Successor::Another {
            self.hand_over().await;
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
        // Each task may have ended already, in a panic: nothing is left to tell it then.
        let _ = events.send(Event::Shutdown).await;
        let _ = leader.await;
        stopping.send_replace(true);
        let _ = stop_server.send(());
        if timeout(DRAIN, &mut server).await.is_err() {
            server.abort();
            let _ = server.await;
        }
        replication.stop().await;
    }

    async fn hand_over(&self) {
        if !self.directory.leads() {
            return;
        }
        match self.replication.handle().transfer(None).await {
            Err(why) => tracing::info!(%why, "leadership is not handed over"),
            Ok(to) => {
                let mut directory = self.directory.clone();
                match timeout(HAND_OVER, directory.another_leads()).await {
                    Ok(leader) => tracing::info!(?leader, "another leads"),
                    Err(_) => tracing::warn!(%to, limit = ?HAND_OVER, "nobody took over in time"),
                }
            }
        }
    }
}

fn first_state(first_job: Option<u64>) -> Cluster {
    first_job.map_or_else(Cluster::default, Cluster::for_single_run)
}

async fn listen(
    settings: &CoordinatorSettings,
) -> Result<(TcpListener, SocketAddr, Acceptor), StartError> {
    let asked = settings.listen;
    settings.access.check_listen(asked.ip())?;
    let refused = |source: io::Error| match source.kind() == io::ErrorKind::AddrInUse {
        true => StartError::AddressInUse { address: asked },
        false => StartError::Listen {
            address: asked,
            source,
        },
    };
    let listener = bind(asked).map_err(refused)?;
    let address = listener.local_addr().map_err(refused)?;
    let acceptor = Acceptor::new(&settings.access, Protocols::Http1And2);
    Ok((listener, address, acceptor.map_err(StartError::Thread)?))
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    /// Linux's default limit. With tokio's 128, a crowd of agents loses packets and waits seconds.
    const BACKLOG: u32 = 4_096;
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

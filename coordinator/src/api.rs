//! The gRPC services, and the status API beside them ([`http`]). Each call becomes an event for the leader; nothing is decided here.
//!
//! **Invariant:** the only module that knows protobuf types, all of them in [`convert`].

mod accounts;
mod asking;
mod backups;
mod callers;
mod chaos;
mod convert;
mod coordinators;
mod events;
mod first_version;
mod forwarding;
mod http;
mod jobs;
mod networks;
mod nodes;
mod queue;
mod removals;
mod session;
pub mod simulation;
mod tunnels;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::middleware::from_fn_with_state;
use convoy_access::gate::Gate;
use convoy_access::grpc::AccessLayer;
use convoy_access::tls::{Acceptor, Peer};
use convoy_common::limits::MAX_MESSAGE_BYTES;
use convoy_proto::raft::v1::raft_server::RaftServer;
use convoy_proto::v1::accounts_server::AccountsServer;
use convoy_proto::v1::agents_server::AgentsServer;
use convoy_proto::v1::backups_server::BackupsServer;
use convoy_proto::v1::chaos_server::ChaosServer;
use convoy_proto::v1::coordinators_server::CoordinatorsServer;
use convoy_proto::v1::jobs_server::JobsServer;
use convoy_proto::v1::networks_server::NetworksServer;
use convoy_proto::v1::nodes_server::NodesServer;
use convoy_proto::v1::queue_server::QueueServer;
use convoy_proto::v1::removals_server::RemovalsServer;
use convoy_proto::v1::tunnels_server::TunnelsServer;
use convoy_proto::v1::workers_server::WorkersServer;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio_stream::Stream;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::{Request, Status};

use crate::chaos::Chaos;
use crate::leader::Event;
use crate::replication::{Directory, MAX_DELIVERY_BYTES, RaftService, ReplicaHandle};

use forwarding::Forwarder;
use networks::Shelf;
use tunnels::TunnelService;

/// A peer that vanished without a word is noticed after both together.
const PING_PERIOD: Duration = Duration::from_secs(5);
const PING_TIMEOUT: Duration = Duration::from_secs(10);

type Answers<M> = Pin<Box<dyn Stream<Item = Result<M, Status>> + Send>>;

/// Whom it serves, and where.
pub(crate) struct Serving {
    pub(crate) listener: TcpListener,
    /// A session's first message must come within this time.
    pub(crate) hello: Duration,
    pub(crate) acceptor: Acceptor,
    /// Who is served.
    pub(crate) gate: Gate,
    pub(crate) cluster_name: String,
    pub(crate) certificate_lifetime_s: u64,
    pub(crate) events: mpsc::Sender<Event>,
    pub(crate) directory: Directory,
    pub(crate) replica: ReplicaHandle,
    /// For the other coordinators.
    pub(crate) raft: RaftService,
    pub(crate) chaos: Chaos,
    /// The number of the newest event that this coordinator knows.
    pub(crate) newest_event: watch::Receiver<u64>,
    /// Where the networks of users lie.
    pub(crate) networks: PathBuf,
}

/// Bytes of one stream that may be on their way unread: a few of Raft's messages full of entries.
const WINDOW_BYTES: u32 = 4 << 20;

/// Serves until told to stop and every call has ended.
pub(crate) async fn serve(serving: Serving, stopped: oneshot::Receiver<()>) {
    let api = Api {
        events: serving.events,
        hello: serving.hello,
        gate: serving.gate,
        cluster_name: serving.cluster_name.into(),
        certificate_lifetime_s: serving.certificate_lifetime_s,
        sessions: Arc::default(),
        has_version: Arc::default(),
        directory: serving.directory,
        replica: serving.replica,
        chaos: serving.chaos,
        newest_event: serving.newest_event,
        streams: Arc::new(Semaphore::new(http::MOST_STREAMS)),
    };
    let limit = MAX_MESSAGE_BYTES;
    let incoming = serving.acceptor.incoming(serving.listener);
    let forwarder = Forwarder::new(api.directory.clone(), api.gate.access().credentials());
    let calls = Routes::from(Router::new())
        .add_service(JobsServer::new(api.clone()).max_decoding_message_size(limit))
        .add_service(QueueServer::new(api.clone()))
        .add_service(NodesServer::new(api.clone()))
        .add_service(NetworksServer::new(Shelf::new(serving.networks)))
        .add_service(AgentsServer::new(api.clone()).max_decoding_message_size(limit))
        .add_service(WorkersServer::new(api.clone()).max_decoding_message_size(limit))
        .add_service(AccountsServer::new(api.clone()))
        .add_service(BackupsServer::new(api.clone()))
        .add_service(TunnelsServer::new(TunnelService::new(api.clone())))
        .add_service(RemovalsServer::new(api.clone()))
        .add_service(ChaosServer::new(api.clone()))
        .add_service(CoordinatorsServer::new(api.clone()))
        .add_service(RaftServer::new(serving.raft).max_decoding_message_size(MAX_DELIVERY_BYTES))
        .into_axum_router()
        .layer(AccessLayer::from(api.gate.clone()))
        .layer(from_fn_with_state(
            Arc::new((forwarder.clone(), api.gate.clone())),
            forwarding::calls,
        ));
    let served = Server::builder()
        // For browsers and scripts; gRPC speaks HTTP/2 on the same port.
        .accept_http1(true)
        .http2_keepalive_interval(Some(PING_PERIOD))
        .http2_keepalive_timeout(Some(PING_TIMEOUT))
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .add_routes(Routes::from(calls.merge(http::routes(api, forwarder))).prepare())
        .serve_with_incoming_shutdown(incoming, async {
            // A sender that is gone means the same as one that spoke.
            let _ = stopped.await;
        })
        .await;
    if let Err(error) = served {
        tracing::error!(%error, "the server ended");
    }
}

/// What every call needs.
#[derive(Clone)]
struct Api {
    events: mpsc::Sender<Event>,
    /// A session's first message must come within this time.
    hello: Duration,
    gate: Gate,
    cluster_name: Arc<str>,
    /// Of those that it signs for nodes.
    certificate_lifetime_s: u64,
    sessions: Arc<AtomicU64>,
    /// Set once submissions no longer wait for a new cluster's version.
    has_version: Arc<OnceLock<()>>,
    directory: Directory,
    replica: ReplicaHandle,
    chaos: Chaos,
    /// The number of the newest event that this coordinator knows.
    newest_event: watch::Receiver<u64>,
    /// Places for streams of events.
    streams: Arc<Semaphore>,
}

/// The other end of the connection of a call.
fn peer_address<T>(request: &Request<T>) -> Option<SocketAddr> {
    request.extensions().get::<Peer>()?.address
}

//! The coordinator's server: the gRPC services and the status API ([`http`]). Handlers turn calls
//! into events for the leader loop, the task that makes the cluster's decisions. Nothing is decided
//! here.
//!
//! **Invariant:** the only module that knows protobuf types, all of them in [`convert`].

mod accounts;
mod backups;
mod callers;
mod chaos;
mod confirmations;
mod convert;
mod coordinators;
mod events;
mod forwarding;
mod http;
mod jobs;
mod leader_calls;
mod nodes;
mod outputs;
mod profiles;
mod queue;
mod removals;
mod rotation;
mod session;
pub mod simulation;
mod tunnels;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use axum::Router;
use axum::middleware::from_fn_with_state;
use convoy_access::gate::Gate;
use convoy_access::grpc::AccessLayer;
use convoy_access::tls::{Acceptor, Peer};
use convoy_common::accounts::Rotation;
use convoy_common::limits::MAX_MESSAGE_BYTES;
use convoy_proto::raft::v1::raft_server::RaftServer;
use convoy_proto::v1::accounts_server::AccountsServer;
use convoy_proto::v1::agents_server::AgentsServer;
use convoy_proto::v1::backups_server::BackupsServer;
use convoy_proto::v1::chaos_server::ChaosServer;
use convoy_proto::v1::coordinators_server::CoordinatorsServer;
use convoy_proto::v1::jobs_server::JobsServer;
use convoy_proto::v1::migrations_server::MigrationsServer;
use convoy_proto::v1::nodes_server::NodesServer;
use convoy_proto::v1::outputs_server::OutputsServer;
use convoy_proto::v1::profiles_server::ProfilesServer;
use convoy_proto::v1::queue_server::QueueServer;
use convoy_proto::v1::removals_server::RemovalsServer;
use convoy_proto::v1::tunnels_server::TunnelsServer;
use convoy_proto::v1::workers_server::WorkersServer;
use tokio::net::TcpListener;
use tokio::sync::{Mutex, Semaphore, mpsc, oneshot, watch};
use tokio_stream::Stream;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::{Request, Status};

use crate::certificates::CertificateSettings;
use crate::chaos::Chaos;
use crate::leader::Event;
use crate::migrations::StoredNetworks;
use crate::replication::{Directory, MAX_DELIVERY_BYTES, RaftService, ReplicaHandle};
use crate::webhooks::Webhooks;

use confirmations::Confirmations;
pub(crate) use convert::status_event;
use forwarding::Forwarder;
pub use outputs::LocalOutputs;
use tunnels::TunnelService;

/// A dead peer is detected after `PING_PERIOD + PING_TIMEOUT`.
const PING_PERIOD: Duration = Duration::from_secs(5);
const PING_TIMEOUT: Duration = Duration::from_secs(10);

type ResponseStream<M> = Pin<Box<dyn Stream<Item = Result<M, Status>> + Send>>;

/// The listener, settings and handles that [`serve`] needs.
pub(crate) struct ServeParams {
    pub(crate) listener: TcpListener,
    /// A session's first message must come within this time.
    pub(crate) hello_timeout: Duration,
    pub(crate) acceptor: Acceptor,
    /// Authenticates and authorizes callers.
    pub(crate) gate: Gate,
    pub(crate) cluster_name: String,
    pub(crate) certificates: CertificateSettings,
    pub(crate) events: mpsc::Sender<Event>,
    pub(crate) directory: Directory,
    pub(crate) replica: ReplicaHandle,
    /// The service that the other coordinators call.
    pub(crate) raft: RaftService,
    pub(crate) chaos: Chaos,
    /// The number of the newest event that this coordinator knows.
    pub(crate) newest_event: watch::Receiver<u64>,
    pub(crate) networks: StoredNetworks,
    pub(crate) webhooks: Webhooks,
    pub(crate) local_outputs: Option<Arc<dyn LocalOutputs>>,
}

/// The HTTP/2 flow control window of a stream: enough for a few full Raft messages.
const WINDOW_BYTES: u32 = 4 << 20;

/// Serves until `shutdown` fires and all calls have ended.
pub(crate) async fn serve(params: ServeParams, shutdown: oneshot::Receiver<()>) {
    let api = Api {
        events: params.events,
        hello_timeout: params.hello_timeout,
        gate: params.gate,
        cluster_name: params.cluster_name.into(),
        certificates: Arc::new(params.certificates),
        confirmations: Confirmations::default(),
        installed_step: Arc::default(),
        session_counter: Arc::default(),
        directory: params.directory,
        replica: params.replica,
        chaos: params.chaos,
        newest_event: params.newest_event,
        stream_permits: Arc::new(Semaphore::new(http::MAX_STREAMS)),
        image_permits: Arc::new(Semaphore::new(http::MAX_IMAGE_REQUESTS)),
        webhooks: params.webhooks,
        local_outputs: params.local_outputs,
    };
    let incoming = params.acceptor.incoming(params.listener);
    let forwarder = Forwarder::new(api.directory.clone(), api.gate.access().credentials());
    let grpc_routes = grpc_services(&api, params.networks, params.raft)
        // The layer added last runs first, so a call is forwarded to the leader before the local
        // access check. The forwarding middleware authenticates the caller itself.
        .layer(AccessLayer::from(api.gate.clone()))
        .layer(from_fn_with_state(
            Arc::new((forwarder.clone(), api.gate.clone())),
            forwarding::forward_grpc,
        ));
    let result = Server::builder()
        // For browsers and scripts; gRPC speaks HTTP/2 on the same port.
        .accept_http1(true)
        .http2_keepalive_interval(Some(PING_PERIOD))
        .http2_keepalive_timeout(Some(PING_TIMEOUT))
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .add_routes(Routes::from(grpc_routes.merge(http::routes(api, forwarder))).prepare())
        .serve_with_incoming_shutdown(incoming, async {
            // A dropped sender also means shutdown.
            let _ = shutdown.await;
        })
        .await;
    if let Err(error) = result {
        tracing::error!(%error, "the coordinator's API server stopped with an error");
    }
}

fn grpc_services(api: &Api, networks: StoredNetworks, raft: RaftService) -> Router {
    let limit = MAX_MESSAGE_BYTES;
    Routes::from(Router::new())
        .add_service(JobsServer::new(api.clone()).max_decoding_message_size(limit))
        .add_service(QueueServer::new(api.clone()))
        .add_service(NodesServer::new(api.clone()))
        .add_service(OutputsServer::new(api.clone()))
        .add_service(ProfilesServer::new(api.clone()))
        .add_service(MigrationsServer::new(networks))
        .add_service(AgentsServer::new(api.clone()).max_decoding_message_size(limit))
        .add_service(WorkersServer::new(api.clone()).max_decoding_message_size(limit))
        .add_service(AccountsServer::new(api.clone()))
        .add_service(BackupsServer::new(api.clone()))
        .add_service(TunnelsServer::new(TunnelService::new(api.clone())))
        .add_service(RemovalsServer::new(api.clone()))
        .add_service(ChaosServer::new(api.clone()))
        .add_service(CoordinatorsServer::new(api.clone()))
        .add_service(RaftServer::new(raft).max_decoding_message_size(MAX_DELIVERY_BYTES))
        .into_axum_router()
}

/// The state shared by all handlers.
#[derive(Clone)]
struct Api {
    events: mpsc::Sender<Event>,
    /// A session's first message must come within this time.
    hello_timeout: Duration,
    gate: Gate,
    cluster_name: Arc<str>,
    certificates: Arc<CertificateSettings>,
    confirmations: Confirmations,
    /// The step of a certificate authority rotation whose keys this process stored last. The lock
    /// is held while the keys are being stored.
    installed_step: Arc<Mutex<Option<Rotation>>>,
    session_counter: Arc<AtomicU64>,
    directory: Directory,
    replica: ReplicaHandle,
    chaos: Chaos,
    /// The number of the newest event that this coordinator knows.
    newest_event: watch::Receiver<u64>,
    /// Limits the number of concurrent event streams.
    stream_permits: Arc<Semaphore>,
    /// Limits the number of concurrent requests for images.
    image_permits: Arc<Semaphore>,
    webhooks: Webhooks,
    local_outputs: Option<Arc<dyn LocalOutputs>>,
}

/// The caller's socket address.
fn peer_address<T>(request: &Request<T>) -> Option<SocketAddr> {
    request.extensions().get::<Peer>()?.address
}

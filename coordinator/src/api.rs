//! The gRPC services, and the status API beside them ([`http`]). Each call becomes an event for the leader; nothing is decided here.
//!
//! **Invariant:** the only module that knows protobuf types, all of them in [`convert`].

mod asking;
mod backups;
mod chaos;
mod convert;
mod coordinators;
mod events;
mod first_version;
mod http;
mod networks;
mod nodes;
mod removals;
mod session;
pub mod simulation;
mod tunnels;

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use convoy_access::Access;
use convoy_access::grpc::AccessLayer;
use convoy_common::limits::MAX_MESSAGE_BYTES;
use convoy_proto::raft::v1::raft_server::RaftServer;
use convoy_proto::v1;
use convoy_proto::v1::agents_server::AgentsServer;
use convoy_proto::v1::backups_server::BackupsServer;
use convoy_proto::v1::chaos_server::ChaosServer;
use convoy_proto::v1::coordinators_server::CoordinatorsServer;
use convoy_proto::v1::jobs_server::{Jobs, JobsServer};
use convoy_proto::v1::networks_server::NetworksServer;
use convoy_proto::v1::nodes_server::NodesServer;
use convoy_proto::v1::removals_server::RemovalsServer;
use convoy_proto::v1::tunnels_server::TunnelsServer;
use convoy_proto::v1::workers_server::WorkersServer;
use convoy_wire::redirect::Redirect;
use futures::stream;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio_stream::wrappers::WatchStream;
use tokio_stream::{Stream, StreamExt};
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use crate::chaos::Chaos;
use crate::leader::{ClientRequest, Event, JobOrder};
use crate::replication::{Directory, MAX_DELIVERY_BYTES, RaftService, ReplicaHandle};

use events::Source;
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
    /// Who is served.
    pub(crate) access: Access,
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
pub(crate) async fn serve(
    Serving {
        listener,
        hello,
        access,
        events,
        directory,
        replica,
        raft,
        chaos,
        newest_event,
        networks,
    }: Serving,
    stopped: oneshot::Receiver<()>,
) {
    let api = Api {
        events,
        hello,
        sessions: Arc::default(),
        has_version: Arc::default(),
        directory,
        replica,
        chaos,
        newest_event,
        streams: Arc::new(Semaphore::new(http::MOST_STREAMS)),
    };
    let limit = MAX_MESSAGE_BYTES;
    // Here and not at the server, which discards it: small answers must not wait for the acknowledgement of earlier ones.
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    let calls = Routes::from(Router::new())
        .add_service(JobsServer::new(api.clone()).max_decoding_message_size(limit))
        .add_service(NodesServer::new(api.clone()))
        .add_service(NetworksServer::new(Shelf::new(networks)))
        .add_service(AgentsServer::new(api.clone()).max_decoding_message_size(limit))
        .add_service(WorkersServer::new(api.clone()).max_decoding_message_size(limit))
        .add_service(BackupsServer::new(api.clone()))
        .add_service(TunnelsServer::new(TunnelService::new(api.clone())))
        .add_service(RemovalsServer::new(api.clone()))
        .add_service(ChaosServer::new(api.clone()))
        .add_service(CoordinatorsServer::new(api.clone()))
        .add_service(RaftServer::new(raft).max_decoding_message_size(MAX_DELIVERY_BYTES))
        .into_axum_router()
        .layer(AccessLayer::new(access.key().cloned()));
    let served = Server::builder()
        // For browsers and scripts; gRPC speaks HTTP/2 on the same port.
        .accept_http1(true)
        .http2_keepalive_interval(Some(PING_PERIOD))
        .http2_keepalive_timeout(Some(PING_TIMEOUT))
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .add_routes(Routes::from(calls.merge(http::routes(api, &access))).prepare())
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

#[tonic::async_trait]
impl Jobs for Api {
    async fn submit(
        &self,
        request: Request<v1::SubmitRequest>,
    ) -> Result<Response<v1::SubmitReply>, Status> {
        let submission = Box::new(convert::submission(request.into_inner())?);
        self.await_first_version().await?;
        let job = self
            .ask(|reply| Event::Client(ClientRequest::Submit { submission, reply }))
            .await?;
        Ok(Response::new(v1::SubmitReply {
            job_id: job.to_string(),
        }))
    }

    async fn cancel(
        &self,
        request: Request<v1::CancelRequest>,
    ) -> Result<Response<v1::CancelReply>, Status> {
        let v1::CancelRequest {
            job_id,
            reason,
            client_id,
            sequence,
        } = request.into_inner();
        let origin = convert::origin(client_id, sequence);
        self.order(&job_id, JobOrder::Cancel { reason }, origin)
            .await?;
        Ok(Response::new(v1::CancelReply {}))
    }

    async fn pause(
        &self,
        request: Request<v1::PauseRequest>,
    ) -> Result<Response<v1::PauseReply>, Status> {
        let v1::PauseRequest {
            job_id,
            reason,
            client_id,
            sequence,
        } = request.into_inner();
        let origin = convert::origin(client_id, sequence);
        self.order(&job_id, JobOrder::Pause { reason }, origin)
            .await?;
        Ok(Response::new(v1::PauseReply {}))
    }

    async fn resume(
        &self,
        request: Request<v1::ResumeRequest>,
    ) -> Result<Response<v1::ResumeReply>, Status> {
        let v1::ResumeRequest {
            job_id,
            from_start,
            client_id,
            sequence,
        } = request.into_inner();
        let origin = convert::origin(client_id, sequence);
        self.order(&job_id, JobOrder::Resume { from_start }, origin)
            .await?;
        Ok(Response::new(v1::ResumeReply {}))
    }

    async fn annotate(
        &self,
        request: Request<v1::AnnotateRequest>,
    ) -> Result<Response<v1::AnnotateReply>, Status> {
        let note = Box::new(convert::note(request.into_inner())?);
        self.ask(|reply| Event::Client(ClientRequest::Annotate { note, reply }))
            .await?;
        Ok(Response::new(v1::AnnotateReply {}))
    }

    async fn drain_node(
        &self,
        request: Request<v1::DrainNodeRequest>,
    ) -> Result<Response<v1::DrainNodeReply>, Status> {
        let v1::DrainNodeRequest {
            node_id,
            reason,
            client_id,
            sequence,
        } = request.into_inner();
        let node = convert::node_id(node_id)?;
        let origin = convert::origin(client_id, sequence);
        self.ask(|reply| {
            Event::Client(ClientRequest::Drain {
                node,
                reason,
                origin,
                reply,
            })
        })
        .await?;
        Ok(Response::new(v1::DrainNodeReply {}))
    }

    async fn list_jobs(
        &self,
        request: Request<v1::ListJobsRequest>,
    ) -> Result<Response<v1::ListJobsReply>, Status> {
        let wanted = convert::jobs_wanted(&request.into_inner());
        let page = self
            .ask(|reply| Event::Client(ClientRequest::ListJobs { wanted, reply }))
            .await?;
        Ok(Response::new(convert::jobs(page)))
    }

    async fn list_nodes(
        &self,
        request: Request<v1::ListNodesRequest>,
    ) -> Result<Response<v1::ListNodesReply>, Status> {
        let after = request.into_inner().after_node_id;
        let after = if after.is_empty() {
            None
        } else {
            Some(convert::node_id(after)?)
        };
        let most = None;
        let page = self
            .ask(|reply| Event::Client(ClientRequest::ListNodes { after, most, reply }))
            .await?;
        Ok(Response::new(convert::nodes(page)))
    }

    async fn job_spec(
        &self,
        request: Request<v1::JobSpecRequest>,
    ) -> Result<Response<v1::JobSpecReply>, Status> {
        let job = convert::job_id(&request.into_inner().job_id)?;
        let spec = self
            .ask(|reply| Event::Client(ClientRequest::Spec { job, reply }))
            .await?;
        Ok(Response::new(convert::submitted_spec(&spec)))
    }

    async fn ledger(
        &self,
        request: Request<v1::LedgerRequest>,
    ) -> Result<Response<v1::LedgerReply>, Status> {
        let job = convert::job_id(&request.into_inner().job_id)?;
        let ledger = self
            .ask(|reply| Event::Client(ClientRequest::Ledger { job, reply }))
            .await?;
        Ok(Response::new(convert::ledger(ledger)))
    }

    async fn events(
        &self,
        request: Request<v1::EventsRequest>,
    ) -> Result<Response<v1::EventsReply>, Status> {
        let request = request.into_inner();
        let page = self.events_page(&request, Source::Leader).await?;
        Ok(Response::new(page))
    }

    async fn curve(
        &self,
        request: Request<v1::CurveRequest>,
    ) -> Result<Response<v1::CurveReply>, Status> {
        let job = convert::job_id(&request.into_inner().job_id)?;
        let points = self
            .ask(|reply| Event::Client(ClientRequest::Curve { job, reply }))
            .await?;
        Ok(Response::new(convert::curve(&points)))
    }

    async fn read_log(
        &self,
        request: Request<v1::ReadLogRequest>,
    ) -> Result<Response<v1::LogPart>, Status> {
        let wanted = convert::log_wanted(request.into_inner())?;
        let part = self
            .ask(|reply| Event::Client(ClientRequest::ReadLog { wanted, reply }))
            .await?;
        Ok(Response::new(convert::log_part(part)))
    }

    async fn read_slice(
        &self,
        request: Request<v1::ReadSliceRequest>,
    ) -> Result<Response<v1::SlicePart>, Status> {
        let wanted = convert::slice_wanted(request.into_inner())?;
        let part = self
            .ask(|reply| Event::Client(ClientRequest::ReadSlice { wanted, reply }))
            .await?;
        let bytes = part.bytes;
        Ok(Response::new(v1::SlicePart { bytes }))
    }

    async fn describe(
        &self,
        request: Request<v1::DescribeRequest>,
    ) -> Result<Response<v1::JobView>, Status> {
        let job = convert::job_id(&request.into_inner().job_id)?;
        let view = self
            .ask(|reply| Event::Client(ClientRequest::Describe { job, reply }))
            .await?;
        Ok(Response::new(convert::job_view(&view)))
    }

    type WatchStream = Answers<v1::JobView>;

    async fn watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let job = convert::job_id(&request.into_inner().job_id)?;
        let views = self
            .ask(|reply| Event::Client(ClientRequest::Watch { job, reply }))
            .await?;
        let answers = WatchStream::new(views).map(|view| Ok(convert::job_view(&view)));
        // Views end with the leadership of whoever shows them.
        let directory = self.directory.clone();
        let end = stream::once(async move {
            let leader = directory.other_leader();
            Err(Redirect { leader }.status())
        });
        Ok(Response::new(Box::pin(answers.chain(end))))
    }
}

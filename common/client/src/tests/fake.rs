//! Scriptable fake coordinators that serve real gRPC connections. Each has its own runtime, so that
//! killing it drops all its connections, like a process crash.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use convoy_access::ClusterKey;
use convoy_access::grpc::AccessLayer;
use convoy_common::address::CoordinatorAddress;
use convoy_proto::v1;
use convoy_proto::v1::agent_directive::Directive;
use convoy_proto::v1::agent_report::Report;
use convoy_proto::v1::agents_server::{Agents, AgentsServer};
use convoy_proto::v1::jobs_server::{Jobs, JobsServer};
use convoy_wire::redirect::Redirect;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::Stream;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};

use super::event_log::FakeEventLog;
use crate::{Endpoints, Origin};

/// Far beyond what any step takes on a busy machine.
pub(super) const DEADLINE: Duration = Duration::from_secs(60);

type DirectiveResult = Result<v1::AgentDirective, Status>;

/// The coordinator's end of a session. Dropping it closes the session.
pub(super) struct ServerSession {
    reports: Streaming<v1::AgentReport>,
    pub(super) directives: mpsc::Sender<DirectiveResult>,
}

impl ServerSession {
    pub(super) async fn next_report(&mut self) -> Option<Report> {
        let message = timeout(DEADLINE, self.reports.message())
            .await
            .unwrap()
            .ok()
            .flatten();
        message.map(|message| message.report.unwrap())
    }

    pub(super) async fn next_non_heartbeat(&mut self) -> Option<Report> {
        loop {
            match self.next_report().await {
                Some(Report::Heartbeat(_)) => {}
                other => return other,
            }
        }
    }

    pub(super) async fn send_directive(&self, directive: Directive) {
        let message = v1::AgentDirective {
            directive: Some(directive),
        };
        self.directives.send(Ok(message)).await.unwrap();
    }
}

/// The coordinator's end of a watch. Dropping it closes the watch.
pub(super) struct ServerWatch {
    pub(super) request: v1::WatchRequest,
    pub(super) views: mpsc::Sender<Result<v1::JobView, Status>>,
}

impl ServerWatch {
    pub(super) async fn send_view(&self, term: u64, revision: u64) {
        let view = v1::JobView {
            term,
            revision,
            ..Default::default()
        };
        self.views.send(Ok(view)).await.unwrap();
    }
}

/// How the fake responds to calls.
#[derive(Clone)]
pub(super) enum Behavior {
    Leader,
    /// Redirects to this leader, if known.
    Follower(Option<CoordinatorAddress>),
    /// Accepts calls and never responds.
    Hang,
    /// Records commands as applied and never responds.
    ApplyThenHang,
}

/// A call that the fake received, for the test to inspect.
pub(super) enum Event {
    Session(ServerSession),
    Watch(ServerWatch),
    /// A command arrived, whether or not it was accepted.
    Command(Origin),
}

#[derive(Clone)]
struct Service {
    behavior: Arc<Mutex<Behavior>>,
    /// Errors to return for the next calls, before `behavior` applies.
    rejections: Arc<Mutex<VecDeque<Status>>>,
    call_count: Arc<Mutex<u32>>,
    event_log: Arc<FakeEventLog>,
    events: mpsc::UnboundedSender<Event>,
}

impl Service {
    async fn handle_call(&self, command: Option<Origin>) -> Result<(), Status> {
        *self.call_count.lock().unwrap() += 1;
        if let Some(rejection) = self.rejections.lock().unwrap().pop_front() {
            self.record_command(command);
            return Err(rejection);
        }
        let behavior = self.behavior.lock().unwrap().clone();
        match behavior {
            Behavior::Leader => {
                self.record_command(command);
                Ok(())
            }
            Behavior::Follower(leader) => Err(Redirect { leader }.status()),
            Behavior::Hang => std::future::pending().await,
            Behavior::ApplyThenHang => {
                self.record_command(command);
                std::future::pending().await
            }
        }
    }

    fn record_command(&self, command: Option<Origin>) {
        if let Some(origin) = command {
            let _ = self.events.send(Event::Command(origin));
        }
    }
}

fn origin(client_id: &str, sequence: u64) -> Option<Origin> {
    Some(Origin {
        client_id: client_id.to_owned(),
        sequence,
    })
}

#[tonic::async_trait]
impl Agents for Service {
    type SessionStream = ReceiverStream<DirectiveResult>;

    async fn session(
        &self,
        request: Request<Streaming<v1::AgentReport>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        self.handle_call(None).await?;
        let (directives, stream) = mpsc::channel(8);
        let _ = self.events.send(Event::Session(ServerSession {
            reports: request.into_inner(),
            directives,
        }));
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

#[tonic::async_trait]
impl Jobs for Service {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<v1::JobView, Status>> + Send>>;

    async fn submit(
        &self,
        request: Request<v1::SubmitRequest>,
    ) -> Result<Response<v1::SubmitReply>, Status> {
        let request = request.into_inner();
        self.handle_call(origin(&request.client_id, request.sequence))
            .await?;
        Ok(Response::new(v1::SubmitReply {
            job_id: request.spec_json,
        }))
    }

    async fn cancel(
        &self,
        request: Request<v1::CancelRequest>,
    ) -> Result<Response<v1::CancelReply>, Status> {
        let request = request.into_inner();
        self.handle_call(origin(&request.client_id, request.sequence))
            .await?;
        Ok(Response::new(v1::CancelReply::default()))
    }

    async fn pause(
        &self,
        _: Request<v1::PauseRequest>,
    ) -> Result<Response<v1::PauseReply>, Status> {
        Err(Status::unimplemented("nothing pauses here"))
    }

    async fn resume(
        &self,
        _: Request<v1::ResumeRequest>,
    ) -> Result<Response<v1::ResumeReply>, Status> {
        Err(Status::unimplemented("nothing resumes here"))
    }

    async fn annotate(
        &self,
        request: Request<v1::AnnotateRequest>,
    ) -> Result<Response<v1::AnnotateReply>, Status> {
        let request = request.into_inner();
        self.handle_call(origin(&request.client_id, request.sequence))
            .await?;
        Ok(Response::new(v1::AnnotateReply {}))
    }

    async fn drain_node(
        &self,
        request: Request<v1::DrainNodeRequest>,
    ) -> Result<Response<v1::DrainNodeReply>, Status> {
        let request = request.into_inner();
        self.handle_call(origin(&request.client_id, request.sequence))
            .await?;
        Ok(Response::new(v1::DrainNodeReply {}))
    }

    async fn list_jobs(
        &self,
        _: Request<v1::ListJobsRequest>,
    ) -> Result<Response<v1::ListJobsReply>, Status> {
        self.handle_call(None).await?;
        Ok(Response::new(v1::ListJobsReply::default()))
    }

    async fn list_nodes(
        &self,
        _: Request<v1::ListNodesRequest>,
    ) -> Result<Response<v1::ListNodesReply>, Status> {
        self.handle_call(None).await?;
        Ok(Response::new(v1::ListNodesReply::default()))
    }

    async fn job_spec(
        &self,
        _: Request<v1::JobSpecRequest>,
    ) -> Result<Response<v1::JobSpecReply>, Status> {
        self.handle_call(None).await?;
        Ok(Response::new(v1::JobSpecReply::default()))
    }

    async fn ledger(
        &self,
        _: Request<v1::LedgerRequest>,
    ) -> Result<Response<v1::LedgerReply>, Status> {
        self.handle_call(None).await?;
        Ok(Response::new(v1::LedgerReply::default()))
    }

    async fn read_log(
        &self,
        _: Request<v1::ReadLogRequest>,
    ) -> Result<Response<v1::LogPart>, Status> {
        self.handle_call(None).await?;
        Ok(Response::new(v1::LogPart::default()))
    }

    async fn read_slice(
        &self,
        _: Request<v1::ReadSliceRequest>,
    ) -> Result<Response<v1::SlicePart>, Status> {
        self.handle_call(None).await?;
        Ok(Response::new(v1::SlicePart::default()))
    }

    async fn stacks(
        &self,
        _: Request<v1::StacksRequest>,
    ) -> Result<Response<v1::StacksReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn read_losses(
        &self,
        _: Request<v1::ReadLossesRequest>,
    ) -> Result<Response<v1::SlicePart>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn events(
        &self,
        request: Request<v1::EventsRequest>,
    ) -> Result<Response<v1::EventsReply>, Status> {
        self.handle_call(None).await?;
        Ok(Response::new(
            self.event_log.long_poll(&request.into_inner()).await,
        ))
    }

    async fn curve(
        &self,
        _: Request<v1::CurveRequest>,
    ) -> Result<Response<v1::CurveReply>, Status> {
        self.handle_call(None).await?;
        Ok(Response::new(v1::CurveReply::default()))
    }

    async fn describe(
        &self,
        request: Request<v1::DescribeRequest>,
    ) -> Result<Response<v1::JobView>, Status> {
        self.handle_call(None).await?;
        Ok(Response::new(v1::JobView {
            job_id: request.into_inner().job_id,
            ..Default::default()
        }))
    }

    async fn watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        self.handle_call(None).await?;
        let (views, stream) = mpsc::channel(8);
        let _ = self.events.send(Event::Watch(ServerWatch {
            request: request.into_inner(),
            views,
        }));
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }
}

/// A fake coordinator on an ephemeral port.
pub(super) struct FakeCoordinator {
    pub(super) address: CoordinatorAddress,
    service: Service,
    events: mpsc::UnboundedReceiver<Event>,
    /// `None` after `kill`.
    runtime: Option<Runtime>,
}

impl FakeCoordinator {
    pub(super) async fn leader() -> Self {
        Self::start(Behavior::Leader, None).await
    }

    pub(super) async fn start(behavior: Behavior, key: Option<ClusterKey>) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let listener = runtime
            .spawn(TcpListener::bind("127.0.0.1:0"))
            .await
            .unwrap()
            .unwrap();
        let address: SocketAddr = listener.local_addr().unwrap();
        let (sender, events) = mpsc::unbounded_channel();
        let service = Service {
            behavior: Arc::new(Mutex::new(behavior)),
            rejections: Arc::default(),
            call_count: Arc::default(),
            event_log: Arc::default(),
            events: sender,
        };
        let server = tonic::transport::Server::builder()
            .layer(AccessLayer::new(key))
            .add_service(AgentsServer::new(service.clone()))
            .add_service(JobsServer::new(service.clone()));
        runtime.spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        Self {
            address: address.into(),
            service,
            events,
            runtime: Some(runtime),
        }
    }

    pub(super) fn set_behavior(&self, behavior: Behavior) {
        *self.service.behavior.lock().unwrap() = behavior;
    }

    pub(super) fn reject_next(&self, rejections: impl IntoIterator<Item = Status>) {
        self.service.rejections.lock().unwrap().extend(rejections);
    }

    pub(super) fn call_count(&self) -> u32 {
        *self.service.call_count.lock().unwrap()
    }

    /// Appends cluster events with these numbers.
    pub(super) fn add_events(&self, numbers: RangeInclusive<u64>) {
        self.service.event_log.add(numbers);
    }

    /// Simulates a lagging coordinator that has no events yet.
    pub(super) fn clear_events(&self) {
        self.service.event_log.clear();
    }

    /// Cuts all connections and closes the port.
    pub(super) fn kill(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }

    async fn next_event(&mut self) -> Event {
        timeout(DEADLINE, self.events.recv())
            .await
            .expect("nothing happened")
            .unwrap()
    }

    pub(super) async fn next_session(&mut self) -> ServerSession {
        match self.next_event().await {
            Event::Session(server_session) => server_session,
            Event::Watch(_) | Event::Command(_) => panic!("no session"),
        }
    }

    pub(super) async fn next_watch(&mut self) -> ServerWatch {
        match self.next_event().await {
            Event::Watch(server_watch) => server_watch,
            Event::Session(_) | Event::Command(_) => panic!("no watch"),
        }
    }

    pub(super) async fn next_command(&mut self) -> Origin {
        match self.next_event().await {
            Event::Command(origin) => origin,
            Event::Session(_) | Event::Watch(_) => panic!("no command"),
        }
    }
}

impl Drop for FakeCoordinator {
    fn drop(&mut self) {
        self.kill();
    }
}

pub(super) fn endpoints<'a>(
    addresses: impl IntoIterator<Item = &'a CoordinatorAddress>,
) -> Endpoints {
    Endpoints::new(addresses.into_iter().cloned()).unwrap()
}

pub(super) async fn unused_address() -> CoordinatorAddress {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    listener.local_addr().unwrap().into()
}

pub(super) fn hello() -> v1::AgentHello {
    v1::AgentHello {
        node_id: "local".to_owned(),
        slots: 2,
        ..Default::default()
    }
}

pub(super) fn leaving(reason: &str) -> Report {
    Report::Leaving(v1::AgentLeaving {
        reason: reason.to_owned(),
    })
}

pub(super) fn welcome(term: u64) -> Directive {
    Directive::Welcome(v1::Welcome {
        coordinators: Vec::new(),
        slowdown: 1,
        term,
        ..Default::default()
    })
}

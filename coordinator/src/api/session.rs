//! The gRPC sessions of agents and workers. The peer sends a hello, then streams reports and
//! receives directives until either side closes the session.

mod secrets;

use std::net::SocketAddr;

use convoy_access::gate::Principal;
use convoy_access::tls::Identity;
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report as FromAgent;
use convoy_proto::v1::agents_server::Agents;
use convoy_proto::v1::worker_report::Report as FromWorker;
use convoy_proto::v1::workers_server::Workers;
use futures::{TryStreamExt, stream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use super::confirmations::SessionPeer;
use super::{Api, ResponseStream, convert};
use crate::leader::{
    AgentAttach, DetachReason, DirectiveReceiver, Event, SessionItem, WorkerAttach, channel,
};
use secrets::{AgentSecrets, WorkerSecrets, convert_with_run_key};

#[tonic::async_trait]
impl Agents for Api {
    type SessionStream = ResponseStream<v1::AgentDirective>;

    async fn session(
        &self,
        request: Request<Streaming<v1::AgentReport>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let from = super::peer_address(&request);
        let (caller, reports) = self.split_request(request)?;
        self.with_epoch(open_agent_session(self, &caller, from, reports).await)
    }
}

#[tonic::async_trait]
impl Workers for Api {
    type SessionStream = ResponseStream<v1::WorkerDirective>;

    async fn session(
        &self,
        request: Request<Streaming<v1::WorkerReport>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (caller, reports) = self.split_request(request)?;
        self.with_epoch(open_worker_session(self, &caller, reports).await)
    }
}

impl Api {
    /// Adds the cluster epoch, which increases when a cluster is recovered from a backup, to the
    /// metadata. Errors carry it too, so that an agent or worker doesn't exit on an error from an
    /// older cluster that has been replaced.
    fn with_epoch<T>(&self, result: Result<T, Status>) -> Result<Response<T>, Status> {
        let mut result = result.map(Response::new);
        let metadata = match &mut result {
            Ok(response) => response.metadata_mut(),
            Err(status) => status.metadata_mut(),
        };
        convoy_wire::epoch::insert(metadata, self.directory.epoch());
        result
    }
}

async fn open_agent_session(
    api: &Api,
    caller: &Principal,
    remote_address: Option<SocketAddr>,
    mut reports: Streaming<v1::AgentReport>,
) -> Result<ResponseStream<v1::AgentDirective>, Status> {
    // Subscribe first, so that `forward_reports` notices any certificate authority that is retired
    // during the session.
    let retirements = api.gate.access().identity().map(Identity::retirements);
    let mut hello = convert::agent_hello(read_hello(api, &mut reports).await?)?;
    let secrets = AgentSecrets::new(api, caller, &hello.agent.node)?;
    hello.offer.has_certificate = secrets.is_some();
    let (node, session) = (hello.agent.node.clone(), api.next_session());
    let (directive_sender, directive_receiver, closed) = channel();
    api.call_leader(|reply| {
        Event::AgentAttach(AgentAttach {
            hello,
            remote_address,
            session,
            outbound: directive_sender,
            reply,
        })
    })
    .await?;
    let (reporting_node, detached_node) = (node.clone(), node.clone());
    let confirmation = (api.confirmations).register(session, SessionPeer::Node(node));
    tokio::spawn(forward_reports(
        reports,
        closed,
        api.events.clone(),
        retirements,
        move |message: v1::AgentReport| {
            if let Some(FromAgent::Heartbeat(heartbeat)) = &message.report {
                confirmation.record(heartbeat.trust_stamp);
            }
            convert::agent_report(message).map(|report| Event::AgentReport {
                node: reporting_node.clone(),
                session,
                report,
            })
        },
        move |reason| Event::AgentDetached {
            node: detached_node,
            session,
            reason,
        },
    ));
    let directives = directive_stream(directive_receiver, convert::agent_directive);
    Ok(match secrets {
        Some(secrets) => secrets.add_to(directives),
        None => directives,
    })
}

async fn open_worker_session(
    api: &Api,
    caller: &Principal,
    mut reports: Streaming<v1::WorkerReport>,
) -> Result<ResponseStream<v1::WorkerDirective>, Status> {
    let retirements = api.gate.access().identity().map(Identity::retirements);
    let mut hello = convert::worker_hello(read_hello(api, &mut reports).await?)?;
    let secrets = WorkerSecrets::new(api, caller, &hello.worker.job)?;
    if let Principal::Worker { node, .. } = caller {
        hello.token_node = Some(node.clone());
    }
    let (worker, session) = (hello.worker.clone(), api.next_session());
    let (directive_sender, directive_receiver, closed) = channel();
    api.call_leader(|reply| {
        Event::WorkerAttach(WorkerAttach {
            hello,
            session,
            outbound: directive_sender,
            reply,
        })
    })
    .await?;
    let detached_worker = worker.clone();
    let confirmation = (api.confirmations).register(session, SessionPeer::Worker(worker.clone()));
    tokio::spawn(forward_reports(
        reports,
        closed,
        api.events.clone(),
        retirements,
        move |message: v1::WorkerReport| {
            if let Some(FromWorker::Heartbeat(heartbeat)) = &message.report {
                confirmation.record(heartbeat.trust_stamp);
            }
            convert::worker_report(message).map(|report| Event::WorkerReport {
                worker: worker.clone(),
                session,
                report,
            })
        },
        move |reason| Event::WorkerDetached {
            worker: detached_worker,
            session,
            reason,
        },
    ));
    // The directives are converted to protobuf below, where their secrets are added.
    let directives = directive_stream(directive_receiver, std::convert::identity);
    Ok(match secrets {
        Some(secrets) => secrets.add_to(directives),
        None if api.gate.access().is_owner_only() => convert_with_run_key(directives),
        None => Box::pin(directives.map_ok(convert::worker_directive)),
    })
}

async fn read_hello<M>(api: &Api, reports: &mut Streaming<M>) -> Result<M, Status> {
    let hello_timeout = api.hello_timeout;
    let timed_out = |_| {
        Status::deadline_exceeded(format!(
            "handshake timed out: no hello message was received within {hello_timeout:?}"
        ))
    };
    let ended = || Status::invalid_argument("the connection closed before the handshake");
    timeout(hello_timeout, reports.message())
        .await
        .map_err(timed_out)??
        .ok_or_else(ended)
}

/// Forwards reports to the leader loop until the peer disconnects or sends a malformed message, or
/// `event` parses a report. `detach_event` builds the last event, which says why the session ended.
/// the session is closed.
async fn forward_reports<M>(
    mut reports: Streaming<M>,
    mut closed: oneshot::Receiver<()>,
    events: mpsc::Sender<Event>,
    retirements: Option<watch::Receiver<()>>,
    event: impl Fn(M) -> Result<Event, Status> + Send,
    detach_event: impl FnOnce(DetachReason) -> Event + Send,
) {
    let reason = loop {
        let message = tokio::select! {
            message = reports.message() => message,
            _ = &mut closed => break DetachReason::Closed("its connection ended".to_owned()),
        };
        match message.map(|message| message.map(&event)) {
            Ok(Some(Ok(event))) => {
                if events.send(event).await.is_err() {
                    return;
                }
            }
            Ok(Some(Err(malformed))) => {
                break DetachReason::Invalid(malformed.message().to_owned());
            }
            Ok(None) => break DetachReason::Closed("it closed the session".to_owned()),
            Err(status) => {
                break DetachReason::Closed(format!("its connection broke: {}", status.message()));
            }
        }
    };
    // Connections are closed on purpose when a certificate authority is retired. If that happened
    // during this session, report the rotation instead of a failure.
    let is_rotation = retirements.is_some_and(|signal| signal.has_changed().unwrap_or(false));
    let reason = if is_rotation {
        DetachReason::Rotation
    } else {
        reason
    };
    // Fails only if the leader loop has ended.
    let _ = events.send(detach_event(reason)).await;
}

/// Streams the leader loop's directives to the peer. If the loop closes the session with a reason,
/// that reason is the stream's final error.
fn directive_stream<D: Send + 'static, M: Send + 'static>(
    directive_receiver: DirectiveReceiver<D>,
    to_wire: impl Fn(D) -> M + Copy + Send + 'static,
) -> ResponseStream<M> {
    Box::pin(stream::unfold(
        // The state becomes `None` after the final error, which ends the stream at the next poll.
        Some(directive_receiver),
        move |directive_receiver| async move {
            let mut directive_receiver = directive_receiver?;
            match directive_receiver.next().await {
                SessionItem::Directive(directive) => {
                    Some((Ok(to_wire(directive)), Some(directive_receiver)))
                }
                SessionItem::Closed(reason) => Some((Err(convert::status(&reason)), None)),
                SessionItem::End => None,
            }
        },
    ))
}

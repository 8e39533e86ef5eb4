//! Sessions of agents and workers: the first message is a hello, then reports come and directives go until either side ends.

mod secrets;

use std::net::SocketAddr;

use convoy_access::gate::Principal;
use convoy_proto::v1;
use convoy_proto::v1::agents_server::Agents;
use convoy_proto::v1::workers_server::Workers;
use futures::stream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use super::{Answers, Api, convert};
use crate::leader::{AgentAttach, Detached, Event, Next, Outgoing, WorkerAttach, channel};
use secrets::{AgentSecrets, ring_key, with_ring_key};

#[tonic::async_trait]
impl Agents for Api {
    type SessionStream = Answers<v1::AgentDirective>;

    async fn session(
        &self,
        request: Request<Streaming<v1::AgentReport>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let from = super::peer_address(&request);
        let (caller, reports) = self.open(request)?;
        self.with_epoch(agent(self, &caller, from, reports).await)
    }
}

#[tonic::async_trait]
impl Workers for Api {
    type SessionStream = Answers<v1::WorkerDirective>;

    async fn session(
        &self,
        request: Request<Streaming<v1::WorkerReport>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (caller, reports) = self.open(request)?;
        self.with_epoch(worker(self, &caller, reports).await)
    }
}

impl Api {
    /// Refusals name the epoch too, since a replaced cluster's must not end an agent or a worker.
    fn with_epoch<T>(&self, opened: Result<T, Status>) -> Result<Response<T>, Status> {
        let mut opened = opened.map(Response::new);
        let metadata = match &mut opened {
            Ok(response) => response.metadata_mut(),
            Err(status) => status.metadata_mut(),
        };
        convoy_wire::epoch::insert(metadata, self.directory.epoch());
        opened
    }
}

async fn agent(
    api: &Api,
    caller: &Principal,
    from: Option<SocketAddr>,
    mut reports: Streaming<v1::AgentReport>,
) -> Result<Answers<v1::AgentDirective>, Status> {
    let mut hello = convert::agent_hello(first(api, &mut reports).await?)?;
    let secrets = AgentSecrets::new(api, caller, &hello.agent.node)?;
    hello.offer.has_certificate = secrets.is_some();
    let (node, session) = (hello.agent.node.clone(), api.next_session());
    let (outbound, outgoing, gone) = channel();
    api.ask(|reply| {
        Event::AgentAttach(AgentAttach {
            hello,
            from,
            session,
            outbound,
            reply,
        })
    })
    .await?;
    let ended = node.clone();
    tokio::spawn(read(
        reports,
        gone,
        api.events.clone(),
        move |message| {
            convert::agent_report(message).map(|report| Event::AgentReport {
                node: node.clone(),
                session,
                report,
            })
        },
        move |why| Event::AgentDetached {
            node: ended,
            session,
            why,
        },
    ));
    let directives = answers(outgoing, convert::agent_directive);
    Ok(match secrets {
        Some(secrets) => secrets.added_to(directives),
        None => directives,
    })
}

async fn worker(
    api: &Api,
    caller: &Principal,
    mut reports: Streaming<v1::WorkerReport>,
) -> Result<Answers<v1::WorkerDirective>, Status> {
    let mut hello = convert::worker_hello(first(api, &mut reports).await?)?;
    let ring_key = ring_key(api, caller, &hello.worker.job)?;
    if let Principal::Worker { node, .. } = caller {
        hello.token_node = Some(node.clone());
    }
    let (worker, session) = (hello.worker.clone(), api.next_session());
    let (outbound, outgoing, gone) = channel();
    api.ask(|reply| {
        Event::WorkerAttach(WorkerAttach {
            hello,
            session,
            outbound,
            reply,
        })
    })
    .await?;
    let ended = worker.clone();
    tokio::spawn(read(
        reports,
        gone,
        api.events.clone(),
        move |message| {
            convert::worker_report(message).map(|report| Event::WorkerReport {
                worker: worker.clone(),
                session,
                report,
            })
        },
        move |why| Event::WorkerDetached {
            worker: ended,
            session,
            why,
        },
    ));
    Ok(answers(outgoing, move |directive| {
        with_ring_key(directive, ring_key)
    }))
}

async fn first<M>(api: &Api, reports: &mut Streaming<M>) -> Result<M, Status> {
    let limit = api.hello;
    let late = |_| {
        Status::deadline_exceeded(format!(
            "the session's first message, its hello, did not come within {limit:?}"
        ))
    };
    let ended = || Status::invalid_argument("the session ended before its hello");
    timeout(limit, reports.message())
        .await
        .map_err(late)??
        .ok_or_else(ended)
}

/// Passes reports on until the peer ends the session, says something malformed, or is no longer served.
async fn read<M>(
    mut reports: Streaming<M>,
    mut gone: oneshot::Receiver<()>,
    events: mpsc::Sender<Event>,
    event: impl Fn(M) -> Result<Event, Status> + Send,
    ended: impl FnOnce(Detached) -> Event + Send,
) {
    let why = loop {
        let message = tokio::select! {
            message = reports.message() => message,
            _ = &mut gone => break Detached::Ended("its connection ended".to_owned()),
        };
        match message.map(|message| message.map(&event)) {
            Ok(Some(Ok(event))) => {
                if events.send(event).await.is_err() {
                    return;
                }
            }
            Ok(Some(Err(malformed))) => break Detached::Invalid(malformed.message().to_owned()),
            Ok(None) => break Detached::Ended("it closed the session".to_owned()),
            Err(status) => {
                break Detached::Ended(format!("its connection broke: {}", status.message()));
            }
        }
    };
    // Without a leader nobody needs to know.
    let _ = events.send(ended(why)).await;
}

fn answers<D: Send + 'static, M: Send + 'static>(
    outgoing: Outgoing<D>,
    to_wire: impl Fn(D) -> M + Copy + Send + 'static,
) -> Answers<M> {
    Box::pin(stream::unfold(Some(outgoing), move |outgoing| async move {
        let mut outgoing = outgoing?;
        match outgoing.next().await {
            Next::Directive(directive) => Some((Ok(to_wire(directive)), Some(outgoing))),
            Next::Closed(why) => Some((Err(convert::status(&why)), None)),
            Next::End => None,
        }
    }))
}

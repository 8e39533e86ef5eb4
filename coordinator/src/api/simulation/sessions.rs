//! Sessions of agents and workers with a coordinator, without connections.

use convoy_common::ids::{NodeId, WorkerRef};
use convoy_journal::Disk;
use convoy_proto::v1;
use convoy_state_machine::time::MonotonicTime;
use futures::FutureExt;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tonic::Status;

use super::Coordinator;
use crate::api::convert;
use crate::leader::{
    AgentAttach, Detached, Event, Next, Outgoing, Refused, Reply, SessionId, WorkerAttach, channel,
};

/// The peer's end of a session: `P` is who it is, `M` what it hears.
pub struct Session<P, M> {
    id: SessionId,
    peer: P,
    hear: Box<dyn FnMut() -> Option<Result<M, Status>> + Send>,
}

/// The session of an agent.
pub type AgentSession = Session<NodeId, v1::AgentDirective>;
/// The session of a worker.
pub type WorkerSession = Session<WorkerRef, v1::WorkerDirective>;

impl<D: Disk> Coordinator<D> {
    /// An agent says hello.
    ///
    /// # Errors
    /// If that is no hello.
    pub fn open_agent(
        &mut self,
        hello: v1::AgentReport,
        now: MonotonicTime,
    ) -> Result<AgentSession, Status> {
        let hello = convert::agent_hello(hello)?;
        let (id, peer) = (self.next_session(), hello.agent.node.clone());
        let (outbound, outgoing, _) = channel();
        let (reply, answer) = oneshot::channel();
        let attach = AgentAttach {
            hello,
            from: None,
            session: id,
            outbound,
            reply: Reply(reply),
        };
        self.leader.handle(Event::AgentAttach(attach), now);
        let hear = ear(answer, outgoing, convert::agent_directive);
        Ok(Session { id, peer, hear })
    }

    /// An agent reports something on its session.
    pub fn agent_reports(
        &mut self,
        session: &AgentSession,
        report: v1::AgentReport,
        now: MonotonicTime,
    ) {
        let (node, session) = (session.peer.clone(), session.id);
        let event = match convert::agent_report(report) {
            Ok(report) => Event::AgentReport {
                node,
                session,
                report,
            },
            Err(malformed) => Event::AgentDetached {
                node,
                session,
                why: Detached::Invalid(malformed.message().to_owned()),
            },
        };
        self.leader.handle(event, now);
    }

    /// The session of an agent ended at its side.
    pub fn agent_hung_up(&mut self, session: &AgentSession, now: MonotonicTime) {
        let event = Event::AgentDetached {
            node: session.peer.clone(),
            session: session.id,
            why: Detached::Ended("its connection ended".to_owned()),
        };
        self.leader.handle(event, now);
    }

    /// A worker says hello.
    ///
    /// # Errors
    /// If that is no hello.
    pub fn open_worker(
        &mut self,
        hello: v1::WorkerReport,
        now: MonotonicTime,
    ) -> Result<WorkerSession, Status> {
        let hello = convert::worker_hello(hello)?;
        let (id, peer) = (self.next_session(), hello.worker.clone());
        let (outbound, outgoing, _) = channel();
        let (reply, answer) = oneshot::channel();
        let attach = WorkerAttach {
            hello,
            session: id,
            outbound,
            reply: Reply(reply),
        };
        self.leader.handle(Event::WorkerAttach(attach), now);
        let hear = ear(answer, outgoing, convert::worker_directive);
        Ok(Session { id, peer, hear })
    }

    /// A worker reports something on its session.
    pub fn worker_reports(
        &mut self,
        session: &WorkerSession,
        report: v1::WorkerReport,
        now: MonotonicTime,
    ) {
        let (worker, session) = (session.peer.clone(), session.id);
        let event = match convert::worker_report(report) {
            Ok(report) => Event::WorkerReport {
                worker,
                session,
                report,
            },
            Err(malformed) => Event::WorkerDetached {
                worker,
                session,
                why: Detached::Invalid(malformed.message().to_owned()),
            },
        };
        self.leader.handle(event, now);
    }

    /// The session of a worker ended at its side.
    pub fn worker_hung_up(&mut self, session: &WorkerSession, now: MonotonicTime) {
        let event = Event::WorkerDetached {
            worker: session.peer.clone(),
            session: session.id,
            why: Detached::Ended("its connection ended".to_owned()),
        };
        self.leader.handle(event, now);
    }

    fn next_session(&mut self) -> SessionId {
        self.sessions += 1;
        SessionId(self.sessions)
    }
}

impl<P, M> Session<P, M> {
    /// The next thing that the coordinator has said, if it said any. The last is how it ended the session, or refused to open it.
    pub fn hear(&mut self) -> Option<Result<M, Status>> {
        (self.hear)()
    }
}

/// Hears nothing before the coordinator has answered the hello, as a call does.
fn ear<D: Send + 'static, M: 'static>(
    answer: oneshot::Receiver<Result<(), Refused>>,
    mut outgoing: Outgoing<D>,
    to_wire: fn(D) -> M,
) -> Box<dyn FnMut() -> Option<Result<M, Status>> + Send> {
    let mut unanswered = Some(answer);
    Box::new(move || {
        if let Some(answer) = &mut unanswered {
            match answer.try_recv() {
                Ok(Ok(())) => unanswered = None,
                Ok(Err(why)) => return Some(Err(convert::status(&why))),
                Err(TryRecvError::Empty) => return None,
                Err(TryRecvError::Closed) => {
                    return Some(Err(convert::status(&Refused::ShuttingDown)));
                }
            }
        }
        match outgoing.next().now_or_never()? {
            Next::Directive(directive) => Some(Ok(to_wire(directive))),
            Next::Closed(why) => Some(Err(convert::status(&why))),
            Next::End => Some(Err(Status::unavailable(
                "the coordinator ended the session",
            ))),
        }
    })
}

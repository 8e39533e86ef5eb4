//! Passes calls on to the leader loop, and waits for its answers.

use std::sync::atomic::Ordering;

use convoy_state_machine::command::Origin;
use tokio::sync::oneshot;
use tonic::Status;

use super::{Api, convert};
use crate::leader::{ClientRequest, Event, JobOrder, Refused, Reply, SessionId};

impl Api {
    /// Hands an event with a way to answer to the leader, and waits for the answer.
    pub(super) async fn ask<T>(&self, event: impl FnOnce(Reply<T>) -> Event) -> Result<T, Status> {
        let (reply, answer) = oneshot::channel();
        let gone = |()| convert::status(&Refused::ShuttingDown);
        self.events
            .send(event(Reply(reply)))
            .await
            .map_err(|_| gone(()))?;
        answer
            .await
            .map_err(|_| gone(()))?
            .map_err(|refused| convert::status(&refused))
    }

    /// Drains a node; without a reason, lets it take workers again.
    pub(super) async fn drain(
        &self,
        node: String,
        reason: Option<String>,
        origin: Option<Origin>,
    ) -> Result<(), Status> {
        let node = convert::node_id(node)?;
        self.ask(|reply| {
            Event::Client(ClientRequest::Drain {
                node,
                reason,
                origin,
                reply,
            })
        })
        .await
    }

    /// Has something become of a job.
    pub(super) async fn order(
        &self,
        job: &str,
        order: JobOrder,
        origin: Option<Origin>,
    ) -> Result<(), Status> {
        let job = convert::job_id(job)?;
        self.ask(|reply| {
            Event::Client(ClientRequest::Order {
                job,
                order,
                origin,
                reply,
            })
        })
        .await
    }

    pub(super) fn next_session(&self) -> SessionId {
        SessionId(self.sessions.fetch_add(1, Ordering::Relaxed))
    }
}

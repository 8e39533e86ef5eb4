//! Sends API calls to the leader loop and waits for its replies.

use std::sync::atomic::Ordering;

use convoy_state_machine::command::Origin;
use tokio::sync::oneshot;
use tonic::Status;

use super::{Api, convert};
use crate::leader::{ClientRequest, Event, JobAction, LeaderError, Reply, SessionId};

impl Api {
    /// Builds an event with a reply channel, sends it to the leader loop and waits for the reply.
    pub(super) async fn call_leader<T>(
        &self,
        event: impl FnOnce(Reply<T>) -> Event,
    ) -> Result<T, Status> {
        let (reply, response) = oneshot::channel();
        let shutting_down = |()| convert::status(&LeaderError::ShuttingDown);
        self.events
            .send(event(Reply(reply)))
            .await
            .map_err(|_| shutting_down(()))?;
        response
            .await
            .map_err(|_| shutting_down(()))?
            .map_err(|error| convert::status(&error))
    }

    /// Drains a node, or lets it accept workers again if `reason` is `None`.
    pub(super) async fn drain(
        &self,
        node: String,
        reason: Option<String>,
        origin: Option<Origin>,
    ) -> Result<(), Status> {
        let node = convert::node_id(node)?;
        self.call_leader(|reply| {
            Event::Client(ClientRequest::Drain {
                node,
                reason,
                origin,
                reply,
            })
        })
        .await
    }

    /// Requests a change to a job, such as pausing or cancelling it.
    pub(super) async fn control_job(
        &self,
        job: &str,
        action: JobAction,
        origin: Option<Origin>,
    ) -> Result<(), Status> {
        let job = convert::job_id(job)?;
        self.call_leader(|reply| {
            Event::Client(ClientRequest::ControlJob {
                job,
                action,
                origin,
                reply,
            })
        })
        .await
    }

    pub(super) fn next_session(&self) -> SessionId {
        SessionId(self.session_counter.fetch_add(1, Ordering::Relaxed))
    }
}

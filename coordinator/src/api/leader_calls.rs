//! Sends API calls to the leader loop and waits for its replies.

use std::sync::atomic::Ordering;

use convoy_state_machine::command::Origin;
use tokio::sync::oneshot;
use tonic::Status;

use super::{Api, convert};
use crate::leader::{ClientRequest, Event, LeaderError, Reply, SessionId, StateChange};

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

    /// Returns once the change is committed and applied.
    pub(super) async fn change_state(
        &self,
        change: impl Into<StateChange>,
        origin: Option<Origin>,
    ) -> Result<(), Status> {
        let change = change.into();
        self.call_leader(|reply| {
            Event::Client(ClientRequest::Change {
                change,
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

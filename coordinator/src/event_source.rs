//! The interface through which background tasks that export cluster events (as traces or to
//! webhooks) read and change the state owned by the leader loop.

use convoy_state_machine::{Cluster, Command};
use tokio::sync::{mpsc, oneshot, watch};

use crate::leader::{Event, Reply, StateRead, WriteRequest};
use crate::replication::Directory;

/// Access to the cluster's events and to the current leader.
#[derive(Clone)]
pub(crate) struct EventSource {
    pub(crate) events: mpsc::Sender<Event>,
    pub(crate) newest_event: watch::Receiver<u64>,
    pub(crate) directory: Directory,
}

impl EventSource {
    /// Queries this coordinator's local copy of the state.
    pub(crate) async fn stale_read<T>(
        &self,
        request: impl FnOnce(Reply<T>) -> StateRead,
    ) -> Option<T> {
        self.call(|reply| Event::StaleRead(request(reply))).await
    }

    /// The state with every committed command, if this coordinator is the leader.
    pub(crate) async fn leader_state(&self) -> Option<Cluster> {
        self.call(|reply| Event::client(StateRead::State { reply }))
            .await
    }

    /// Proposes `command` and waits for the result. Returns `None` unless it is known to be
    /// applied.
    pub(crate) async fn commit(&self, command: Command) -> Option<()> {
        let request = |reply| WriteRequest::Change {
            change: command.into(),
            origin: None,
            reply,
        };
        self.call(|reply| Event::client(request(reply))).await
    }

    async fn call<T>(&self, event: impl FnOnce(Reply<T>) -> Event) -> Option<T> {
        let (reply, response) = oneshot::channel();
        self.events.send(event(Reply(reply))).await.ok()?;
        response.await.ok()?.ok()
    }
}

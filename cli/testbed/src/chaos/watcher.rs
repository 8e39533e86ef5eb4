//! Looks at nodes and coordinators now and then, beside whatever else is going on.

use std::time::Duration;

use convoy_client::{Caller, CoordinatorsClient, JobsClient};
use convoy_proto::v1;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::timeline::UnixMicros;
use crate::workplace::now;

/// Between two looks.
const LOOK: Duration = Duration::from_millis(200);

/// One look.
pub(super) struct Seen {
    pub(super) at: UnixMicros,
    pub(super) nodes: Vec<v1::NodeView>,
    pub(super) coordinators: v1::StatusReply,
}

/// Looks until it is dropped.
pub(super) struct Watcher(mpsc::Receiver<Seen>);

impl Watcher {
    pub(super) fn start(caller: &Caller) -> Self {
        let (jobs, coordinators) = (
            JobsClient::new(caller.with_new_client_id()),
            CoordinatorsClient::new(caller.with_new_client_id()),
        );
        let (sender, looks) = mpsc::channel(1);
        tokio::spawn(async move {
            while !sender.is_closed() {
                // Without a leader there is nothing to see until there is one again.
                if let (Ok(nodes), Ok(coordinators)) =
                    (jobs.list_nodes().await, coordinators.status().await)
                {
                    let seen = Seen {
                        at: now(),
                        nodes,
                        coordinators,
                    };
                    if sender.send(seen).await.is_err() {
                        return;
                    }
                }
                sleep(LOOK).await;
            }
        });
        Self(looks)
    }

    /// The next look. Cancelling the wait loses nothing.
    pub(super) async fn next(&mut self) -> Option<Seen> {
        self.0.recv().await
    }
}

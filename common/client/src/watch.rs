//! Streams snapshots (views) of a job's state from the leader, reconnecting when the leader
//! changes.

use std::time::Duration;

use convoy_common::address::CoordinatorAddress;
use convoy_common::ids::JobId;
use convoy_proto::v1;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tonic::Streaming;

use crate::backoff::retry_delay;
use crate::caller::Caller;
use crate::error::ClientError;
use crate::find::Operation;
use crate::jobs::stub;
use crate::random::random_u64;

const OPERATION: &str = "watch the job";

/// The watch fails after this long without a leader.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// A stream of job views that never goes back in time. After a failover, the new leader resends the
/// full view.
#[derive(Debug)]
pub struct JobWatch {
    views: mpsc::Receiver<Result<v1::JobView, ClientError>>,
}

impl JobWatch {
    /// Starts watching. `timeout` applies to the first response.
    pub(crate) async fn start(
        caller: Caller,
        job: &JobId,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        let mut watcher = Watcher {
            caller,
            job: job.to_string(),
            last_version: ViewVersion::default(),
        };
        let stream = watcher.open(timeout).await?;
        // A capacity of 1 gives backpressure; the coordinator coalesces updates for a slow reader.
        let (sender, views) = mpsc::channel(1);
        tokio::spawn(async move { watcher.run(stream, &sender).await });
        Ok(Self { views })
    }

    /// The next view, or `None` after an error. Cancel safe.
    ///
    /// # Errors
    /// If the leader rejects the watch, for example for an unknown job, or none is found for a
    /// minute.
    pub async fn next(&mut self) -> Result<Option<v1::JobView>, ClientError> {
        self.views.recv().await.transpose()
    }
}

/// Orders views by the leader's term, then by revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct ViewVersion {
    term: u64,
    revision: u64,
}

impl ViewVersion {
    fn from_view(view: &v1::JobView) -> Self {
        Self {
            term: view.term,
            revision: view.revision,
        }
    }
}

struct Watcher {
    caller: Caller,
    job: String,
    last_version: ViewVersion,
}

type ViewStream = (CoordinatorAddress, Streaming<v1::JobView>);

enum StreamEnd {
    ReceiverDropped,
    /// The stream closed, broke, or comes from a stale leader.
    Broken(ClientError),
    Rejected(ClientError),
}

impl Watcher {
    async fn open(&mut self, timeout: Duration) -> Result<ViewStream, ClientError> {
        let request = v1::WatchRequest {
            job_id: self.job.clone(),
            term: self.last_version.term,
            revision: self.last_version.revision,
        };
        let watch = |connection| async { stub(connection).watch(request.clone()).await };
        self.caller
            .call(Operation::query(OPERATION), timeout, watch)
            .await
    }

    /// Forwards views until the receiver is dropped or no leader is found.
    async fn run(
        mut self,
        first: ViewStream,
        views: &mpsc::Sender<Result<v1::JobView, ClientError>>,
    ) {
        let (mut stream, mut last_update, mut failures) = (first, Instant::now(), 0);
        loop {
            let before = self.last_version;
            let broken = match self.forward_views(&mut stream, views).await {
                StreamEnd::ReceiverDropped => return,
                StreamEnd::Rejected(error) => return send_error(views, error).await,
                StreamEnd::Broken(error) => error,
            };
            // Only a stream that delivered a new view resets the timeout and the backoff.
            if self.last_version > before {
                (last_update, failures) = (Instant::now(), 0);
            }
            failures += 1;
            let remaining = RECONNECT_TIMEOUT.saturating_sub(last_update.elapsed());
            if remaining.is_zero() {
                return send_error(views, broken).await;
            }
            tracing::debug!(job = self.job, %broken, "reopening the watch");
            self.caller.endpoints().mark_unreachable(&stream.0);
            // A broken stream usually means that a new leader is being elected.
            let electing = true;
            tokio::select! {
                () = views.closed() => return,
                () = sleep(retry_delay(failures, electing, random_u64())) => {}
            }
            let opened = tokio::select! {
                () = views.closed() => return,
                opened = self.open(remaining) => opened,
            };
            stream = match opened {
                Ok(stream) => stream,
                Err(error) => return send_error(views, error).await,
            };
        }
    }

    /// Forwards the views of one stream, skipping any that are not newer than the last.
    async fn forward_views(
        &mut self,
        (address, stream): &mut ViewStream,
        views: &mpsc::Sender<Result<v1::JobView, ClientError>>,
    ) -> StreamEnd {
        let lost = |message: &str| {
            StreamEnd::Broken(ClientError::ConnectionLost {
                address: address.clone(),
                operation: OPERATION,
                message: message.to_owned(),
            })
        };
        loop {
            let message = tokio::select! {
                () = views.closed() => return StreamEnd::ReceiverDropped,
                message = stream.message() => message,
            };
            let view = match message {
                Ok(Some(view)) => view,
                Ok(None) => return lost("it closed the stream of status updates"),
                Err(status) => {
                    let error = ClientError::from_status(address, OPERATION, &status);
                    return match error.is_connection_loss() {
                        true => StreamEnd::Broken(error),
                        false => StreamEnd::Rejected(error),
                    };
                }
            };
            let version = ViewVersion::from_view(&view);
            if version.term < self.last_version.term {
                return lost("it is no longer the leader");
            }
            if version <= self.last_version {
                continue;
            }
            self.last_version = version;
            if views.send(Ok(view)).await.is_err() {
                return StreamEnd::ReceiverDropped;
            }
        }
    }
}

async fn send_error(views: &mpsc::Sender<Result<v1::JobView, ClientError>>, error: ClientError) {
    // Fails only if the receiver was dropped.
    let _ = views.send(Err(error)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn views_are_ordered_by_term_first() {
        let version = |term, revision| ViewVersion { term, revision };
        assert!(version(2, 1) > version(1, 900));
        assert!(version(2, 2) > version(2, 1));
        assert!(version(0, 1) > ViewVersion::default());
    }
}

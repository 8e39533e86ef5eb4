//! The session of an agent or worker with the leader: one gRPC stream, kept alive by heartbeats,
//! that carries reports to the leader and directives back.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::TryFutureExt;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_stream::Stream;
use tonic::{Code, Response, Status, Streaming};

use convoy_access::grpc::{is_clock_skew, is_protocol_mismatch};
use convoy_common::address::CoordinatorAddress;
use convoy_common::limits::MAX_LOG_READS;
use convoy_wire::redirect::Redirect;

use crate::connection::dial;
use crate::endpoints::Endpoints;
use crate::error::{ClientError, is_connection_loss};
use crate::find::{AttemptError, Operation, try_until_leader};
use crate::side::{AgentSide, Side, WorkerSide};

/// One sixth of the timeout after which the coordinator considers a peer lost.
pub const HEARTBEAT_PERIOD: Duration = Duration::from_millis(500);

/// Reports are small and infrequent, so a full queue means that the coordinator has stopped
/// reading.
const REPORT_QUEUE_CAPACITY: usize = 256;

/// Matches the limit on log reads in flight; replies beyond it are not queued.
const LARGE_REPORT_QUEUE_CAPACITY: usize = MAX_LOG_READS;

/// The session of an agent.
pub type AgentSession = Session<AgentSide>;

/// The session of a worker.
pub type WorkerSession = Session<WorkerSide>;

/// The session has ended; the report was not sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the session with the coordinator has ended")]
pub struct SessionClosed;

/// An open session. Dropping it aborts the stream; [`Session::close`] ends it gracefully.
pub struct Session<S: Side> {
    address: CoordinatorAddress,
    reporter: Reporter<S>,
    directives: Streaming<S::DirectiveMessage>,
    close: oneshot::Sender<()>,
}

impl<S: Side> Session<S> {
    /// Finds the leader, retrying with backoff, then sends `hello` and spawns the heartbeat task.
    /// Must be called within a tokio runtime.
    ///
    /// # Errors
    /// If the leader rejects the session (wrong protocol version, evicted incarnation) or none is
    /// found within `limit`.
    pub async fn open(
        endpoints: &Endpoints,
        hello: S::Hello,
        limit: Duration,
    ) -> Result<Self, ClientError> {
        Self::open_with(endpoints, move || hello.clone(), limit).await
    }

    /// Like [`Self::open`], with a new hello for each attempt, since the search may take minutes.
    pub(crate) async fn open_with(
        endpoints: &Endpoints,
        hello: impl Fn() -> S::Hello,
        limit: Duration,
    ) -> Result<Self, ClientError> {
        let operation = Operation::background(S::OPERATION);
        let open = |address| {
            Self::open_at(endpoints, address, hello()).map_err(|attempt_error| {
                match attempt_error {
                    // Retry if this process was accepted before: credentials are rotated host by
                    // host, and jobs must survive a temporary mismatch.
                    AttemptError::Fatal(error)
                        if error.is_auth_failure() && endpoints.was_admitted() =>
                    {
                        AttemptError::ConnectionLost {
                            message: error.to_string(),
                            sent: false,
                        }
                    }
                    AttemptError::Fatal(_)
                    | AttemptError::Follower { .. }
                    | AttemptError::NotListening { .. }
                    | AttemptError::ConnectionLost { .. } => attempt_error,
                }
            })
        };
        let (_, session) = try_until_leader(endpoints, operation, limit, open).await?;
        endpoints.mark_admitted();
        Ok(session)
    }

    async fn open_at(
        endpoints: &Endpoints,
        address: CoordinatorAddress,
        hello: S::Hello,
    ) -> Result<Self, AttemptError> {
        let connection = dial(&address, endpoints).await?;
        let (reporter, report_stream, close) = queues::<S>();
        // Can't fail, because the queue is empty.
        let _ = reporter.try_send(S::hello(hello));
        let response = S::call(connection, report_stream).await;
        if let Err(status) = &response
            && is_protocol_mismatch(status)
        {
            // Its epoch means nothing.
            return Err(AttemptError::from_status(&address, S::OPERATION, status));
        }
        check_epoch(endpoints, &response)?;
        // Retry on clock skew or a late hello from a busy host; neither should require a restart.
        let is_transient =
            |status: &Status| is_clock_skew(status) || status.code() == Code::DeadlineExceeded;
        let directives = response
            .map_err(|status| match is_transient(&status) {
                true => AttemptError::ConnectionLost {
                    message: status.message().to_owned(),
                    sent: false,
                },
                false => AttemptError::from_status(&address, S::OPERATION, &status),
            })?
            .into_inner();
        tokio::spawn(send_heartbeats::<S>(
            reporter.queue.downgrade(),
            endpoints.clone(),
        ));
        Ok(Self {
            address,
            reporter,
            directives,
            close,
        })
    }

    /// The coordinator at the other end.
    #[must_use]
    pub fn address(&self) -> &CoordinatorAddress {
        &self.address
    }

    /// Queues a report behind the earlier ones; waits while the queue is full.
    ///
    /// # Errors
    /// If the session has ended.
    pub async fn send(&self, report: S::Report) -> Result<(), SessionClosed> {
        self.reporter.send(report).await
    }

    /// A cloneable handle for sending reports from other tasks and threads.
    #[must_use]
    pub fn reporter(&self) -> Reporter<S> {
        self.reporter.clone()
    }

    /// The next directive, or `None` if the coordinator closed the session. Cancel safe.
    ///
    /// # Errors
    /// If the connection broke, or the directive is of a kind that this version does not know.
    pub async fn next_directive(&mut self) -> Result<Option<S::Directive>, ClientError> {
        let message = self
            .directives
            .message()
            .await
            .map_err(|status| ClientError::from_status(&self.address, S::OPERATION, &status))?;
        message
            .map(|message| {
                S::unwrap(message).ok_or_else(|| ClientError::Malformed {
                    address: self.address.clone(),
                    description: "unknown message type".to_owned(),
                })
            })
            .transpose()
    }

    /// Closes the session gracefully: flushes queued reports, rejects new ones, and waits up to
    /// `limit` for the coordinator to close its side. Returns `true` if it did, which confirms that
    /// all reports arrived.
    pub async fn close(mut self, limit: Duration) -> bool {
        // Fails only if the stream has already ended.
        let _ = self.close.send(());
        let drain = async {
            loop {
                match self.directives.message().await {
                    // Directives that arrive while closing are discarded.
                    Ok(Some(_)) => {}
                    Ok(None) => return true,
                    Err(_) => return false,
                }
            }
        };
        timeout(limit, drain).await.unwrap_or(false)
    }
}

impl<S: Side> fmt::Debug for Session<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

/// Sends reports on a session; see [`Session::reporter`].
pub struct Reporter<S: Side> {
    queue: mpsc::Sender<S::Report>,
    large_queue: mpsc::Sender<S::Report>,
}

impl<S: Side> Clone for Reporter<S> {
    fn clone(&self) -> Self {
        Self {
            queue: self.queue.clone(),
            large_queue: self.large_queue.clone(),
        }
    }
}

impl<S: Side> Reporter<S> {
    /// Queues a report; waits while the queue is full.
    ///
    /// # Errors
    /// If the session has ended.
    pub async fn send(&self, report: S::Report) -> Result<(), SessionClosed> {
        self.queue.send(report).await.map_err(|_| SessionClosed)
    }

    /// As [`Reporter::send`], for threads outside the runtime.
    ///
    /// # Errors
    /// If the session has ended.
    ///
    /// # Panics
    /// On a thread of the runtime.
    pub fn blocking_send(&self, report: S::Report) -> Result<(), SessionClosed> {
        self.queue.blocking_send(report).map_err(|_| SessionClosed)
    }

    /// Queues a report, or returns `false` if the queue is full. For reports that a later one
    /// supersedes.
    ///
    /// # Errors
    /// If the session has ended.
    pub fn try_send(&self, report: S::Report) -> Result<bool, SessionClosed> {
        try_enqueue(&self.queue, report)
    }

    /// Like [`Reporter::try_send`], for large reports that are not urgent. They use a separate
    /// queue of lower priority.
    ///
    /// # Errors
    /// If the session has ended.
    pub fn try_send_large(&self, report: S::Report) -> Result<bool, SessionClosed> {
        try_enqueue(&self.large_queue, report)
    }

    /// Waits until the session has ended.
    pub async fn closed(&self) {
        self.queue.closed().await;
    }
}

impl<S: Side> fmt::Debug for Reporter<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reporter")
            .field("room", &self.queue.capacity())
            .finish()
    }
}

/// Treats a coordinator with a stale cluster epoch as unreachable.
///
/// Recovering a cluster raises its epoch, but the old coordinators may still be running. They must
/// neither direct this process nor terminate it by rejecting the session.
fn check_epoch<T>(
    endpoints: &Endpoints,
    response: &Result<Response<T>, Status>,
) -> Result<(), AttemptError> {
    // The coordinator's epoch is in the metadata of both an acceptance and a rejection.
    let metadata = response
        .as_ref()
        .map_or_else(Status::metadata, Response::metadata);
    let (remote_epoch, local_epoch) = (convoy_wire::epoch::parse(metadata), endpoints.epoch());
    if remote_epoch >= local_epoch {
        // Adopt the epoch only from a coordinator that has accepted this process.
        if response.is_ok() {
            endpoints.raise_epoch(remote_epoch);
        }
        return Ok(());
    }
    let detail = response
        .as_ref()
        .err()
        .map(|status| format!(" ({})", status.message()));
    let message = format!(
        "this node has already joined a recovered cluster (cluster epoch {local_epoch}), but this \
         coordinator is still at cluster epoch {remote_epoch}{}. To move the node to another \
         cluster, stop the agent and remove coordinators-NODE.json from the agent's work_dir",
        detail.unwrap_or_default()
    );
    match response {
        // A connection error is retried anyway, and its own message is more useful.
        Err(status) if is_connection_loss(status) && Redirect::from_status(status).is_none() => {
            Ok(())
        }
        Ok(_) | Err(_) => Err(AttemptError::ConnectionLost {
            message,
            sent: false,
        }),
    }
}

/// Returns `false` if the queue is full.
fn try_enqueue<R>(queue: &mpsc::Sender<R>, report: R) -> Result<bool, SessionClosed> {
    match queue.try_send(report) {
        Ok(()) => Ok(true),
        Err(TrySendError::Full(_)) => Ok(false),
        Err(TrySendError::Closed(_)) => Err(SessionClosed),
    }
}

/// Holds a weak sender, so that heartbeats alone don't keep an unused session open.
async fn send_heartbeats<S: Side>(queue: mpsc::WeakSender<S::Report>, endpoints: Endpoints) {
    let heartbeat = || S::heartbeat(endpoints.credentials().trust_stamp());
    // If the queue is full the heartbeat is skipped: the queued reports also prove liveness.
    while queue
        .upgrade()
        .is_some_and(|queue| try_enqueue(&queue, heartbeat()).is_ok())
    {
        sleep(HEARTBEAT_PERIOD * endpoints.timeout_multiplier()).await;
    }
}

/// Creates both ends of a session's queues, and the signal that closes them.
fn queues<S: Side>() -> (Reporter<S>, ReportStream<S>, oneshot::Sender<()>) {
    let (queue, queued) = mpsc::channel(REPORT_QUEUE_CAPACITY);
    let (large_queue, queued_large) = mpsc::channel(LARGE_REPORT_QUEUE_CAPACITY);
    let (close, closing) = oneshot::channel();
    let report_stream = ReportStream {
        queued,
        queued_large,
        closing: Some(closing),
    };
    (Reporter { queue, large_queue }, report_stream, close)
}

/// The outgoing reports. Large ones are sent only when no others are queued. After the close
/// signal, the stream drains both queues and ends.
struct ReportStream<S: Side> {
    queued: mpsc::Receiver<S::Report>,
    queued_large: mpsc::Receiver<S::Report>,
    closing: Option<oneshot::Receiver<()>>,
}

impl<S: Side> Stream for ReportStream<S> {
    type Item = S::ReportMessage;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(closing) = self.closing.as_mut()
            && Pin::new(closing).poll(context).is_ready()
        {
            // Closing rejects new reports; the queued ones are still received below.
            self.closing = None;
            self.queued.close();
            self.queued_large.close();
        }
        let is_main_queue_closed = match self.queued.poll_recv(context) {
            Poll::Ready(Some(report)) => return Poll::Ready(Some(S::wrap(report))),
            Poll::Ready(None) => true,
            Poll::Pending => false,
        };
        match self.queued_large.poll_recv(context) {
            Poll::Ready(Some(report)) => Poll::Ready(Some(S::wrap(report))),
            Poll::Ready(None) if is_main_queue_closed => Poll::Ready(None),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use convoy_proto::v1;
    use convoy_proto::v1::agent_report::Report;
    use tokio_stream::StreamExt as _;

    use super::*;

    fn part(request: u64) -> Report {
        Report::LogRead(v1::LogRead {
            request,
            outcome: None,
        })
    }

    #[tokio::test]
    async fn heartbeat_overtakes_queued_large_reports() {
        let (reporter, mut report_stream, _close) = queues::<AgentSide>();
        for request in 0..LARGE_REPORT_QUEUE_CAPACITY as u64 {
            assert_eq!(reporter.try_send_large(part(request)), Ok(true));
        }
        assert_eq!(reporter.try_send_large(part(9)), Ok(false), "full");
        assert_eq!(reporter.try_send(AgentSide::heartbeat(None)), Ok(true));
        let first = report_stream.next().await.unwrap().report;
        assert_eq!(first, Some(AgentSide::heartbeat(None)));
        assert_eq!(report_stream.next().await.unwrap().report, Some(part(0)));
    }

    #[tokio::test]
    async fn closed_queues_are_drained_before_the_stream_ends() {
        let (reporter, mut report_stream, close) = queues::<AgentSide>();
        assert_eq!(reporter.try_send_large(part(0)), Ok(true));
        assert_eq!(reporter.try_send(AgentSide::heartbeat(None)), Ok(true));
        close.send(()).unwrap();
        let first = report_stream.next().await.unwrap().report;
        assert_eq!(first, Some(AgentSide::heartbeat(None)));
        assert_eq!(report_stream.next().await.unwrap().report, Some(part(0)));
        assert_eq!(report_stream.next().await, None);
        assert_eq!(reporter.try_send_large(part(1)), Err(SessionClosed));
    }
}

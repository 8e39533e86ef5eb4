//! Keeps an agent's or worker's session with the leader open, reconnecting to the same coordinator
//! or a new leader when it breaks.

use std::time::Duration;

use convoy_common::address::CoordinatorAddress;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::backoff::{retry_delay, stagger};
use crate::endpoints::Endpoints;
use crate::error::ClientError;
use crate::random::random_u64;
use crate::session::{Reporter, Session};
use crate::side::Side;

/// The queue can be small: only a few directives (messages from the coordinator) arrive per second,
/// and each supersedes earlier ones of its kind.
const EVENT_QUEUE_CAPACITY: usize = 64;

/// How long the coordinator may take to read the last reports.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How often an agent tries again while the coordinators speak another protocol.
const MISMATCH_RETRY_PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub enum LinkEvent<S: Side> {
    /// A session has opened; use `reporter` until the next `Lost`. Earlier reports may not have
    /// arrived.
    Opened {
        coordinator: CoordinatorAddress,
        reporter: Reporter<S>,
    },
    /// A message from the coordinator.
    Directive(S::Directive),
    /// The session broke or the coordinators speak another protocol, and the link is reconnecting.
    Lost { reason: String },
    /// The coordinator rejected this peer or stayed unreachable. No more events follow.
    Failed { reason: String },
}

/// Keeps a session open in a background task.
#[derive(Debug)]
pub struct Link<S: Side> {
    events: mpsc::Receiver<LinkEvent<S>>,
    hello: watch::Sender<S::Hello>,
    close: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl<S: Side> Link<S> {
    /// Starts connecting; every session opens with `hello`. Gives up whenever the coordinators stay
    /// unreachable for `timeout`. Must be called within a tokio runtime.
    #[must_use]
    pub fn start(endpoints: Endpoints, hello: S::Hello, timeout: Duration) -> Self {
        let (sender, events) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let (close, closing) = oneshot::channel();
        let (hello, hello_receiver) = watch::channel(hello);
        let link_task = LinkTask {
            endpoints,
            hello: hello_receiver,
            timeout,
            events: sender,
            closing,
        };
        Self {
            events,
            hello,
            close,
            task: tokio::spawn(link_task.run()),
        }
    }

    /// A handle for updating the hello message of future sessions.
    #[must_use]
    pub fn hello(&self) -> watch::Sender<S::Hello> {
        self.hello.clone()
    }

    /// Waits for the next event, and never returns after the last one. Cancel safe.
    pub async fn next(&mut self) -> LinkEvent<S> {
        match self.events.recv().await {
            Some(event) => event,
            None => std::future::pending().await,
        }
    }

    /// Closes the link gracefully: flushes queued reports and gives the coordinator two seconds to
    /// read them. Unread events are dropped.
    pub async fn close(self) {
        // Drop the receiver first, so that the task can't block on a full queue.
        drop(self.events);
        let _ = self.close.send(());
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the background task for the coordinator connection failed");
        }
    }
}

/// The task behind a link.
struct LinkTask<S: Side> {
    endpoints: Endpoints,
    hello: watch::Receiver<S::Hello>,
    timeout: Duration,
    events: mpsc::Sender<LinkEvent<S>>,
    closing: oneshot::Receiver<()>,
}

enum SessionEnd {
    CloseRequested,
    Lost(String),
    Failed(String),
}

impl<S: Side> LinkTask<S> {
    async fn run(mut self) {
        let mut last_contact = Instant::now();
        let mut failures = 0;
        loop {
            let Some(mut session) = self.open_session(last_contact).await else {
                return;
            };
            let opened = LinkEvent::Opened {
                coordinator: session.address().clone(),
                reporter: session.reporter(),
            };
            self.emit(opened).await;
            let (end, received_any) = self.forward_directives(&mut session).await;
            match end {
                SessionEnd::CloseRequested => {
                    if !session.close(CLOSE_TIMEOUT).await {
                        tracing::warn!(
                            "the connection did not close cleanly, so the coordinator may have missed the last reports"
                        );
                    }
                    return;
                }
                SessionEnd::Failed(reason) => return self.emit(LinkEvent::Failed { reason }).await,
                SessionEnd::Lost(reason) => {
                    self.endpoints.mark_unreachable(session.address());
                    self.emit(LinkEvent::Lost { reason }).await;
                }
            }
            // A session that ends without any directive does not reset the timeout.
            if received_any {
                last_contact = Instant::now();
                failures = 0;
            }
            drop(session);
            failures += 1;
            // A broken session usually means that a new leader is being elected.
            let electing = true;
            let wait = retry_delay(failures, electing, random_u64())
                + stagger(self.endpoints.timeout_multiplier(), random_u64());
            tokio::select! {
                biased;
                _ = &mut self.closing => return,
                () = sleep(wait) => {}
            }
        }
    }

    /// Returns `None` if the link is closed or has failed. An agent outlasts coordinators with
    /// another protocol, so that hosts can be upgraded in any order.
    async fn open_session(&mut self, mut last_contact: Instant) -> Option<Session<S>> {
        let mut is_mismatch_reported = false;
        loop {
            let remaining = self.timeout.saturating_sub(last_contact.elapsed());
            let hello = || self.hello.borrow().clone();
            let opened = tokio::select! {
                biased;
                _ = &mut self.closing => return None,
                opened = Session::<S>::open_with(&self.endpoints, hello, remaining) => opened,
            };
            let error = match opened {
                Ok(session) => return Some(session),
                Err(error) => error,
            };
            let reason = error.to_string();
            if !error.is_protocol_mismatch() || S::is_fatal(&error) {
                self.emit(LinkEvent::Failed { reason }).await;
                return None;
            }
            if !is_mismatch_reported {
                self.emit(LinkEvent::Lost { reason }).await;
                is_mismatch_reported = true;
            }
            tokio::select! {
                biased;
                _ = &mut self.closing => return None,
                () = sleep(MISMATCH_RETRY_PERIOD) => last_contact = Instant::now(),
            }
        }
    }

    /// Forwards directives until the session ends. Also returns whether any directive arrived.
    async fn forward_directives(&mut self, session: &mut Session<S>) -> (SessionEnd, bool) {
        let mut received_any = false;
        loop {
            let directive = tokio::select! {
                biased;
                _ = &mut self.closing => return (SessionEnd::CloseRequested, received_any),
                directive = session.next_directive() => directive,
            };
            match directive {
                Ok(Some(directive)) => {
                    received_any = true;
                    // The leader's welcome updates the timeouts, the coordinators' addresses and,
                    // if it has one, the token for later connections.
                    if let Some(welcome) = S::welcome(&directive) {
                        self.endpoints.set_timeout_multiplier(welcome.slowdown);
                        let members = welcome.coordinators.iter();
                        self.endpoints
                            .set_members(members.filter_map(|text| text.parse().ok()));
                        if let Ok(token) = welcome.token.parse() {
                            let credentials = self.endpoints.credentials();
                            credentials.replace_token(token, welcome.trust_stamp);
                        }
                    }
                    self.emit(LinkEvent::Directive(directive)).await;
                }
                Ok(None) => {
                    let reason =
                        format!("the coordinator at {} ended the session", session.address());
                    return (SessionEnd::Lost(reason), received_any);
                }
                Err(error) if S::is_fatal(&error) => {
                    return (SessionEnd::Failed(error.to_string()), received_any);
                }
                // The stream itself is intact, and a new session would bring the message again.
                Err(error @ ClientError::Malformed { .. }) => {
                    tracing::warn!(%error, "ignored a message");
                }
                Err(error) => return (SessionEnd::Lost(error.to_string()), received_any),
            }
        }
    }

    /// Sending fails only while the link is closing, which the next `select!` detects.
    async fn emit(&self, event: LinkEvent<S>) {
        let _ = self.events.send(event).await;
    }
}

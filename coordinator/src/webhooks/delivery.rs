//! The task that delivers cluster events to one webhook. It picks the next event, sends it with
//! retries, and commits the webhook's cursor: the number of the last event that it has handled.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use convoy_common::config::{WebhookConfig, WebhookEvent};
use convoy_state_machine::Command;
use convoy_state_machine::event::{Event, EventKind, EventLog};
use convoy_stores::PostError;
use tokio::time::{sleep, timeout};

use super::message::Message;
use super::request;
use crate::api::status_event;
use crate::event_source::EventSource;

/// How often the task checks whether this coordinator has become the leader, while no events
/// arrive.
const POLL_PERIOD: Duration = Duration::from_secs(1);

/// The delay between attempts doubles from a second up to this.
const MAX_RETRY_DELAY: Duration = Duration::from_mins(1);

/// Unless the receiver responds with [`GONE`], a message gets at least this many attempts, which
/// take about four minutes.
const MIN_ATTEMPTS: u32 = 10;

/// If the fault may lie with the receiver, a message is retried until its event is this old.
const RETRY_WINDOW: Duration = Duration::from_hours(24);

/// The HTTP statuses that blame the message itself: malformed, too large or unprocessable.
const REJECTIONS: [u16; 3] = [400, 413, 422];

/// The status by which a receiver says that it no longer exists.
const GONE: u16 = 410;

/// While there are only unwanted events, the cursor is advanced after every this many. That is far
/// fewer than the event log keeps, so the cursor never falls behind the log's start.
const MAX_CURSOR_LAG: u64 = 500;

/// An event about a step with NaN or infinite values is sent only if its job had no other such step
/// for this long.
const NOT_FINITE_QUIET_MS: u64 = 3_600_000;

pub(super) struct Delivery {
    config: WebhookConfig,
    cluster_name: Arc<str>,
    source: EventSource,
    /// The number of the event that was tried last, and how often it has failed.
    failures: (u64, u32),
}

impl Delivery {
    pub(super) fn new(config: WebhookConfig, cluster_name: Arc<str>, source: EventSource) -> Self {
        Self {
            config,
            cluster_name,
            source,
            failures: (0, 0),
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            // Do all pending work, then wait for a new event or for the next poll.
            self.source.newest_event.mark_unchanged();
            while self.advance().await.is_some() {}
            let changed = timeout(POLL_PERIOD, self.source.newest_event.changed());
            if matches!(changed.await, Ok(Err(_))) {
                // The leader loop has ended.
                return;
            }
        }
    }

    /// Makes one attempt at the next message. Returns `None` if there is nothing to do, or if this
    /// coordinator is not the leader.
    async fn advance(&mut self) -> Option<()> {
        let cluster = self.source.leader_state().await?;
        let Some(cursor) = cluster.webhook_cursor(&self.config.name) else {
            // A new webhook has no cursor. Whatever number is committed, the state machine starts
            // it at the newest event.
            return self.commit_cursor(0).await;
        };
        let (log, webhook) = (cluster.events(), &self.config.name);
        let expired = log.oldest().saturating_sub(cursor + 1);
        if expired > 0 {
            tracing::error!(%webhook, expired, "some events expired from the event log before they could be sent to a webhook");
            self.commit_cursor(cursor + expired).await?;
        }
        match next_event(log, cursor, &self.config.events) {
            Some((number, event)) => {
                let message =
                    Message::new(&self.cluster_name, &status_event(number, event.clone()));
                // Don't keep an old state alive while the receiver is slow.
                drop(cluster);
                self.attempt(number, &message).await
            }
            None if log.newest() > cursor + MAX_CURSOR_LAG => {
                self.commit_cursor(log.newest()).await
            }
            None => None,
        }
    }

    async fn attempt(&mut self, number: u64, message: &Message) -> Option<()> {
        if let Err(error) = request::send(&self.config, message).await {
            let (failed, failures) = self.failures;
            let attempts = if failed == number { failures + 1 } else { 1 };
            self.failures = (number, attempts);
            let age = SystemTime::now().duration_since(message.time);
            let (webhook, id) = (&self.config.name, &message.id);
            if let Some(delay) = retry_delay(&error, attempts, age.unwrap_or_default()) {
                if attempts.is_power_of_two() {
                    tracing::warn!(%webhook, %id, attempts, %error, "a webhook failed; retrying");
                }
                sleep(delay).await;
                return Some(());
            }
            tracing::error!(%webhook, %id, attempts, %error, "gave up delivering an event to a webhook");
        }
        // Retry only the commit, not the request, so that the receiver gets no duplicates while the
        // replicated log is rejecting writes.
        while self.commit_cursor(number).await.is_none() {
            // Give up if this coordinator is no longer the leader.
            self.source.directory.is_leader().then_some(())?;
            sleep(POLL_PERIOD).await;
        }
        Some(())
    }

    async fn commit_cursor(&self, event: u64) -> Option<()> {
        let name = self.config.name.clone();
        let command = Command::AdvanceWebhook { name, event };
        self.source.commit(command).await
    }
}

/// The delay before the next attempt, or `None` to drop the message. `age` is the age of the
/// message's event.
pub(super) fn retry_delay(error: &PostError, attempts: u32, age: Duration) -> Option<Duration> {
    let (is_rejected, retry_after) = match error {
        PostError::NoResponse(_) => (false, None),
        PostError::Status { status: GONE, .. } => return None,
        PostError::Status {
            status,
            retry_after,
        } => (REJECTIONS.contains(status), *retry_after),
    };
    if attempts >= MIN_ATTEMPTS && (is_rejected || age > RETRY_WINDOW) {
        return None;
    }
    let backoff = Duration::from_secs(2_u64.saturating_pow(attempts - 1)).min(MAX_RETRY_DELAY);
    Some(backoff.max(retry_after.unwrap_or_default()))
}

fn next_event<'a>(
    log: &'a EventLog,
    cursor: u64,
    wanted: &[WebhookEvent],
) -> Option<(u64, &'a Event)> {
    log.after(cursor).find(|(number, event)| {
        wanted.iter().any(|wanted| kind(*wanted) == event.kind)
            && !is_repeat(
                event,
                // The events before this one, newest first.
                log.newest_first(0).skip_while(|(other, _)| other >= number),
            )
    })
}

/// Whether `event` reports a step with NaN or infinite values soon after another such step of the
/// same job. `earlier` must be ordered newest first.
pub(super) fn is_repeat<'a>(
    event: &Event,
    earlier: impl Iterator<Item = (u64, &'a Event)>,
) -> bool {
    let since = event.unix_ms.saturating_sub(NOT_FINITE_QUIET_MS);
    let mut recent = earlier.take_while(|(_, other)| other.unix_ms >= since);
    event.kind == EventKind::StepNotFinite
        && recent
            .any(|(_, other)| other.kind == event.kind && other.subject.job == event.subject.job)
}

fn kind(event: WebhookEvent) -> EventKind {
    match event {
        WebhookEvent::JobFinished => EventKind::JobFinished,
        WebhookEvent::JobFailed => EventKind::JobFailed,
        WebhookEvent::JobWaitsLong => EventKind::JobWaitsLong,
        WebhookEvent::StepNotFinite => EventKind::StepNotFinite,
        WebhookEvent::NodeLost => EventKind::NodeLost,
        WebhookEvent::JobStalled => EventKind::JobStalled,
        WebhookEvent::NodeFaulty => EventKind::NodeFaulty,
    }
}

//! The task that turns cluster events into spans and, on the leader, sends them to the OTLP
//! collector.

use std::time::Duration;

use convoy_common::ids::JobId;
use opentelemetry::KeyValue;
use opentelemetry_otlp::{ExporterBuildError, SpanExporter};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{SpanData, SpanExporter as _};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::collector::connect;
use super::spans::JobTraces;
use crate::event_source::EventSource;
use crate::leader::{EventPage, EventQuery, StateRead};

/// Delay before resending spans that the OTLP client gave up on. The client retries a few times
/// itself, but gives up if the collector requests a long backoff, which it caps at this value.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Events fetched per request.
const PAGE_EVENTS: usize = 1_000;

/// Spans per export. Even at their maximum size, they stay below the 4 MiB that collectors accept.
const BATCH_SPANS: usize = 64;

/// Limit on unsent spans. The oldest are dropped beyond it.
const MAX_PENDING_SPANS: usize = 10_000;

/// A new leader resends the spans that ended within this time before the newest event.
const RESEND_WINDOW: Duration = Duration::from_mins(1);

pub(super) struct Exporter {
    collector: SpanExporter,
    source: EventSource,
    spans: JobTraces,
    /// The number of the last event processed.
    last_event: u64,
    pending: Vec<SpanData>,
    /// Whether the last export failed. Used to log only the first of consecutive failures.
    is_failing: bool,
}

impl Exporter {
    pub(super) fn new(
        address: &str,
        cluster: u64,
        source: EventSource,
    ) -> Result<Self, ExporterBuildError> {
        let mut collector = connect(address)?;
        let build = KeyValue::new("service.version", crate::BUILD);
        let service = Resource::builder().with_service_name("convoy");
        collector.set_resource(&service.with_attribute(build).build());
        Ok(Self {
            collector,
            spans: JobTraces::new(cluster),
            source,
            last_event: 0,
            pending: Vec::new(),
            is_failing: false,
        })
    }

    /// Sends spans until `stopped` fires, then flushes the rest. An export in flight is completed,
    /// since the collector would otherwise get its spans twice.
    pub(super) async fn run(mut self, mut stopped: oneshot::Receiver<()>) {
        loop {
            let is_caught_up = self.read_events().await;
            let is_sent = self.send().await;
            tokio::select! {
                () = self.wait(is_caught_up && is_sent) => {}
                _ = &mut stopped => break,
            }
        }
        self.read_events().await;
        self.send().await;
    }

    /// Waits for a new event, or for the retry delay if there is work left.
    async fn wait(&mut self, is_up_to_date: bool) {
        if !is_up_to_date {
            // The collector or the leader loop is unavailable.
            return sleep(RETRY_DELAY).await;
        }
        let last_event = self.last_event;
        let newer = self
            .source
            .newest_event
            .wait_for(|newest| *newest > last_event);
        let _ = newer.await;
    }

    /// Turns all new events into spans. Returns false if the leader loop does not respond.
    async fn read_events(&mut self) -> bool {
        loop {
            let Some(page) = self.next_page().await else {
                return false;
            };
            for (number, event) in &page.events {
                let submitted_ms = match self.spans.untracked_job(event) {
                    Some(job) => self.submitted_ms(job).await,
                    None => None,
                };
                self.pending
                    .extend(self.spans.on_event(*number, event, submitted_ms));
            }
            self.last_event = page.next;
            self.trim_pending();
            if !page.more {
                return true;
            }
        }
    }

    async fn next_page(&self) -> Option<EventPage> {
        let query = EventQuery {
            after: self.last_event,
            job: None,
            node: None,
            kinds: Vec::new(),
            limit: PAGE_EVENTS,
            newest: false,
        };
        self.source
            .stale_read(|reply| StateRead::Events { query, reply })
            .await
    }

    /// Reads the job's submission time from the state, since its event may have been pruned.
    async fn submitted_ms(&self, job: JobId) -> Option<u64> {
        let view = self
            .source
            .stale_read(|reply| StateRead::Describe { job, reply })
            .await?;
        view.view.times.submitted
    }

    /// Enforces `MAX_PENDING_SPANS`. A follower keeps only the spans that the leader may not have
    /// sent yet.
    fn trim_pending(&mut self) {
        if !self.source.directory.is_leader() {
            let newest = self.spans.last_event_time();
            self.pending
                .retain(|span| span.end_time + RESEND_WINDOW >= newest);
        }
        let surplus = self.pending.len().saturating_sub(MAX_PENDING_SPANS);
        self.pending.drain(..surplus);
    }

    /// Sends the pending spans, if this is the leader. Returns false on any failure: all are
    /// retried, since permanent errors cannot be recognized.
    async fn send(&mut self) -> bool {
        while !self.pending.is_empty() && self.source.directory.is_leader() {
            let batch = self.pending.len().min(BATCH_SPANS);
            let result = self.collector.export(self.pending[..batch].to_vec()).await;
            let was_failing = self.is_failing;
            self.is_failing = result.is_err();
            if let Err(error) = result {
                if !was_failing {
                    tracing::warn!(why = %error, "failed to export spans to the OpenTelemetry collector");
                }
                // Move this batch to the back, in case it caused the failure.
                self.pending.rotate_left(batch);
                return false;
            }
            self.pending.drain(..batch);
        }
        true
    }
}

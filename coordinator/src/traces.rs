//! Exports jobs as OpenTelemetry traces: the leader sends their spans to a collector over OTLP.
//!
//! Spans are derived only from the cluster's numbered events (`spans.rs`), so every coordinator
//! builds identical spans with identical ids. A new leader resends the newest ones, in case its
//! predecessor could not.
//!
//! **Invariant:** only the [`exporter`] task ever waits for the collector.

#[cfg(feature = "otlp")]
mod collector;
#[cfg(feature = "otlp")]
mod exporter;
#[cfg(feature = "otlp")]
mod spans;

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::event_source::EventSource;

/// Time allowed for the final flush. Shorter than the OTLP client's own timeout, because shutdown
/// waits for it.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// The task that sends spans.
pub(crate) struct Traces {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Traces {
    /// Starts sending spans to the address `collector`. If it is invalid, or this build lacks OTLP,
    /// logs that and returns `None`; training is unaffected. The id `cluster` distinguishes jobs
    /// with equal ids in different clusters.
    #[cfg(feature = "otlp")]
    pub(crate) fn start(collector: &str, cluster: u64, source: EventSource) -> Option<Self> {
        let (stop, stopped) = oneshot::channel();
        match exporter::Exporter::new(collector, cluster, source) {
            Ok(exporter) => Some(Self {
                stop,
                task: tokio::spawn(exporter.run(stopped)),
            }),
            Err(error) => {
                tracing::error!(why = %error, collector, "cannot set up the connection to the OpenTelemetry collector, so no spans will be sent; check the OTEL_EXPORTER_OTLP_* variables");
                None
            }
        }
    }

    #[cfg(not(feature = "otlp"))]
    pub(crate) fn start(collector: &str, _: u64, _: EventSource) -> Option<Self> {
        tracing::warn!(
            collector,
            "no spans will be sent to the OpenTelemetry collector, because Convoy was built \
             without the `otlp` feature"
        );
        None
    }

    /// Flushes the remaining spans, with a timeout, and stops the task.
    pub(crate) async fn finish(mut self) {
        // The task is already gone if it panicked.
        let _ = self.stop.send(());
        if timeout(FLUSH_TIMEOUT, &mut self.task).await.is_err() {
            tracing::warn!(
                "the OpenTelemetry collector did not reply in time; the last spans may be lost"
            );
            self.task.abort();
            let _ = self.task.await;
        }
    }
}

//! Ends the agent. A *drain* first waits for the coordinator to move jobs off this node; a
//! *shutdown* stops the remaining workers, after which the event loop exits.

use std::time::Duration;

use anyhow::Context;
use convoy_common::config::SpotCloud;
use convoy_common::scheduling::EPHEMERAL_LABEL;
use convoy_process::{ShutdownSignal, force_exit_after};
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_session::agent::Drain;
use convoy_stores::spot;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::{Agent, Event};
use crate::commands::SUPERVISOR_GRACE;

/// How long shutdown may take beyond the workers' grace period, mainly for the last reports.
const SHUTDOWN_SLACK: Duration = Duration::from_secs(5);

/// Why the agent shuts down, and whether that is a failure.
pub(super) struct ShutdownCause {
    pub(super) reason: String,
    pub(super) failed: bool,
}

impl ShutdownCause {
    pub(super) fn orderly(reason: String) -> Self {
        Self {
            reason,
            failed: false,
        }
    }

    pub(super) fn failure(reason: String) -> Self {
        Self {
            reason,
            failed: true,
        }
    }
}

/// The state of an agent that is not draining yet.
pub(super) fn new_drain(timeout: Duration, hello: &v1::AgentHello) -> Drain<Instant> {
    let (label, value) = EPHEMERAL_LABEL;
    let is_ephemeral = hello.labels.get(label).is_some_and(|own| own == value);
    Drain::new(timeout, Instant::now()).with_ephemeral_disk(is_ephemeral)
}

/// Sends [`Event::SpotNotice`] when the cloud announces an interruption. Does nothing without a
/// `cloud`.
pub(super) fn watch_for_spot_notice(
    cloud: Option<SpotCloud>,
    events: mpsc::UnboundedSender<Event>,
) -> anyhow::Result<()> {
    let Some(cloud) = cloud else {
        return Ok(());
    };
    let on_warning = |warning| tracing::warn!("{warning}");
    let on_notice = move || drop(events.send(Event::SpotNotice(cloud)));
    spot::watch(cloud, on_warning, on_notice).context("cannot watch for spot interruption notices")
}

impl Agent {
    /// The first signal starts a drain: the coordinator moves jobs off this node and stops its
    /// workers. Ctrl-C or a second signal shuts down at once. The kernel also sends SIGTERM when
    /// the agent's parent process exits.
    pub(super) async fn handle_signal(&mut self, signal: ShutdownSignal) {
        let reason = format!("the agent received {signal}");
        match signal {
            ShutdownSignal::Interrupt => self.start_shutdown(ShutdownCause::orderly(reason)).await,
            // A spot notice is followed by a shutdown signal, which must not cut the drain short.
            ShutdownSignal::Terminate | ShutdownSignal::HangUp if self.drain.has_spot_notice() => {}
            ShutdownSignal::Terminate | ShutdownSignal::HangUp => self.start_drain(reason).await,
        }
    }

    /// Drains until the spot machine is expected to be reclaimed.
    pub(super) async fn handle_spot_notice(&mut self, cloud: SpotCloud) {
        if self.shutdown.is_none() {
            self.drain.on_spot_notice(cloud, Instant::now());
            self.announce_drain(SpotCloud::NOTICE.to_owned()).await;
        }
    }

    /// Shuts down instead if a drain has already started, or its timeout is zero.
    async fn start_drain(&mut self, reason: String) {
        if !self.drain.start(&reason, Instant::now()) {
            return self.start_shutdown(ShutdownCause::orderly(reason)).await;
        }
        self.announce_drain(reason).await;
    }

    async fn announce_drain(&mut self, reason: String) {
        tracing::info!(reason, "draining: waiting for jobs to move off this node");
        self.shared_status
            .update(|status| status.shutdown_reason = Some(reason));
        self.report_leaving().await;
    }

    /// Resolves when the drain deadline passes. Never resolves if no drain is in progress, or if
    /// the shutdown has already started.
    pub(super) async fn drain_timeout(&self) -> ShutdownCause {
        match self.drain.deadline() {
            Some(deadline) if self.shutdown.is_none() => sleep_until(deadline).await,
            Some(_) | None => std::future::pending().await,
        }
        let reason = self.drain.reason().unwrap_or_default();
        ShutdownCause::orderly(format!(
            "{reason}, and jobs did not move off this node in time"
        ))
    }

    /// Shuts down once a drain has removed all workers.
    pub(super) async fn shut_down_if_drained(&mut self) {
        let is_in_use = !self.roster.is_empty() || self.may_have_unread_output();
        let reason = self.drain.exit_reason(is_in_use);
        if let Some(reason) = reason.map(str::to_owned) {
            self.start_shutdown(ShutdownCause::orderly(reason)).await;
        }
    }

    pub(super) async fn start_shutdown(&mut self, shutdown: ShutdownCause) {
        if self.shutdown.is_some() {
            return;
        }
        tracing::info!(reason = shutdown.reason, "leaving");
        self.shared_status
            .update(|status| status.shutdown_reason = Some(shutdown.reason.clone()));
        let mut grace = self.context.stop_grace;
        if !self.supervisors.is_empty() {
            grace = grace.max(SUPERVISOR_GRACE);
        }
        if let Err(error) = force_exit_after(grace + SHUTDOWN_SLACK) {
            tracing::warn!(%error, "cannot set the shutdown timeout");
        }
        if let Some(chaos) = &self.chaos {
            // End injected faults, since a paused worker could not exit cleanly.
            chaos.clear_faults().await;
        }
        // A drain has already reported that this agent is leaving.
        if self.drain.reason().is_none() {
            let reason = shutdown.reason.clone();
            self.report(Report::Leaving(v1::AgentLeaving { reason }))
                .await;
        }
        self.shutdown = Some(shutdown);
        let actions = self.roster.shut_down();
        self.perform(actions).await;
    }
}

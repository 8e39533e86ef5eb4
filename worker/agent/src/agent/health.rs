//! Runs the node's health checks, and reports to the coordinator which slots are withheld
//! (unusable). A *trial* starts a worker only to see whether it can start.

use std::sync::Arc;
use std::time::Instant;

use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_session::agent::ExitReport;
use tokio::sync::mpsc;

use super::{Agent, Event};
use crate::disk::{self, DiskStatus};
use crate::interface::check_listen;
use crate::node_health::{NodeHealth, WithheldSlots};
use crate::status::SharedStatus;
use crate::trial::run_trial;
use crate::wire;
use crate::worker_process::WorkerContext;

/// Creates the initial health state, and publishes its withheld slots in `hello` and the shared
/// status.
pub(super) fn init(
    slots: u32,
    runs_trials: bool,
    hello: &mut v1::AgentHello,
    shared_status: &SharedStatus,
) -> (NodeHealth, Option<WithheldSlots>) {
    let node_health = NodeHealth::new(slots, runs_trials, Instant::now());
    let withheld = node_health.withheld();
    hello.withheld = Some(wire::withheld(withheld.as_ref()));
    shared_status.update(|status| status.withheld.clone_from(&withheld));
    (node_health, withheld)
}

pub(super) async fn check_disks(context: &WorkerContext, events: &mpsc::UnboundedSender<Event>) {
    if let Some(status) = disk::check(context).await {
        // The send fails only if the agent has exited.
        let _ = events.send(Event::DisksChecked(status));
    }
}

impl Agent {
    pub(super) fn start_disk_check(&self) {
        let (context, events) = (Arc::clone(&self.context), self.events.clone());
        tokio::spawn(async move { check_disks(&context, &events).await });
    }

    pub(super) async fn on_disks_checked(&mut self, status: DiskStatus) {
        if self.node_health.disk.problem.is_some() && status.problem.is_none() {
            // The disk has recovered, and may have been why the last trial failed.
            self.start_trial();
        }
        self.node_health.disk = status;
        self.update_withheld_slots().await;
    }

    /// Starts a trial, unless one is already running.
    pub(super) fn start_trial(&mut self) {
        if !self.node_health.request_trial() {
            return;
        }
        let (context, events) = (Arc::clone(&self.context), self.events.clone());
        tokio::spawn(async move {
            let result = run_trial(&context).await;
            check_disks(&context, &events).await;
            // The send fails only if the agent has exited.
            let _ = events.send(Event::TrialFinished(result));
        });
    }

    pub(super) async fn on_trial_finished(&mut self, result: Result<(), String>) {
        if self.node_health.finish_trial(result, Instant::now()) {
            self.start_trial();
        }
        self.update_withheld_slots().await;
    }

    /// Starts a trial if the worker failed, since the cause may affect the next worker too.
    pub(super) fn on_unrequested_exit(&mut self, exit_report: &ExitReport) {
        if exit_report.has_failed() {
            self.start_trial();
        }
    }

    /// Runs the quick checks of addresses and GPUs, and notifies the coordinator if the withheld
    /// slots have changed.
    pub(super) async fn update_withheld_slots(&mut self) {
        let mut addresses = self.context.data_plane.local_addresses.iter();
        let listen_result = addresses.try_for_each(|address| check_listen(*address));
        let gpu_errors = self.context.gpus.unusable();
        self.node_health
            .record_checks(listen_result.map_err(|error| error.to_string()), gpu_errors);
        if self.node_health.is_trial_due(Instant::now()) {
            self.start_trial();
        }
        let withheld = self.node_health.withheld();
        if withheld == self.withheld {
            return;
        }
        match &withheld {
            Some(withheld) => {
                let (slots, reason) = (withheld.slots, &withheld.reason);
                tracing::warn!(slots, reason, "slots can't be used");
            }
            None => tracing::info!("all slots can be used"),
        }
        let message = wire::withheld(withheld.as_ref());
        self.hello
            .send_modify(|hello| hello.withheld = Some(message.clone()));
        self.shared_status
            .update(|status| status.withheld.clone_from(&withheld));
        self.withheld = withheld;
        self.report(Report::Heartbeat(v1::Heartbeat {
            withheld: Some(message),
            ..Default::default()
        }))
        .await;
    }
}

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
use crate::gpus::Scope;
use crate::health_check;
use crate::interface::check_listen;
use crate::node_health::{HealthCheck, NodeHealth, WithheldSlots};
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

/// Starts watching the GPUs. Blocks until their first readings.
pub(super) fn watch_gpus(context: &WorkerContext, busy_mib: u64) -> anyhow::Result<()> {
    let work_dir = &context.work_dir;
    context.gpus.watch(if context.folders.is_under_convoy_run {
        Scope::NewFatalFaults
    } else {
        Scope::Everything { work_dir, busy_mib }
    })
}

impl Agent {
    /// Runs the admin's health check command at intervals until it fails. The node gets no workers
    /// until the check has passed once.
    pub(super) fn start_health_checks(&mut self) {
        let Some(script) = self.health_check.clone() else {
            return;
        };
        self.node_health.health_check = HealthCheck::Pending;
        let (context, events) = (Arc::clone(&self.context), self.events.clone());
        tokio::spawn(async move {
            loop {
                let result = health_check::run(&context, &script).await;
                let has_failed = result.is_err();
                if events.send(Event::HealthChecked(result)).is_err() || has_failed {
                    return;
                }
                tokio::time::sleep(health_check::INTERVAL).await;
            }
        });
    }

    pub(super) async fn on_health_checked(&mut self, result: Result<(), String>) {
        self.node_health.health_check = match result {
            Ok(()) => HealthCheck::Passed,
            Err(reason) => HealthCheck::Failed(reason),
        };
        self.update_withheld_slots().await;
    }

    /// All faults that [`Agent::clear_faults`] would clear.
    pub(super) fn fault(&self) -> Option<String> {
        let mut faults = self.context.gpus.hardware_faults();
        faults.extend(self.node_health.fault().cloned());
        (!faults.is_empty()).then(|| faults.join("; "))
    }

    pub(super) async fn clear_faults(&mut self) {
        tracing::info!(
            fault = self.fault(),
            "an admin has returned this node to service"
        );
        self.context.gpus.clear_faults();
        if matches!(self.node_health.health_check, HealthCheck::Failed(_)) {
            self.start_health_checks();
        }
        self.update_withheld_slots().await;
    }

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
        // `finish_trial` returns true if another trial was requested while this one ran.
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
        self.node_health.network_fault = self.context.gpus.network_fault();
        let gpu_errors = self.context.gpus.unusable();
        // A GPU that becomes usable again may never have been tested by a trial.
        let has_gpu_returned = gpu_errors.len() < self.node_health.unusable_gpus();
        self.node_health
            .record_checks(listen_result.map_err(|error| error.to_string()), gpu_errors);
        if has_gpu_returned || self.node_health.is_trial_due(Instant::now()) {
            self.start_trial();
        }
        let withheld = self.node_health.withheld();
        if withheld == self.withheld {
            return;
        }
        match &withheld {
            Some(withheld) => {
                let (slots, reason) = (withheld.slots, &withheld.reason);
                tracing::warn!(slots, reason, "worker slots on this node are unavailable");
            }
            None => tracing::info!("all worker slots on this node are usable"),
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

//! Handles the load reports in agents' heartbeats, which carry node faults, requests to restart
//! workers, GPU usage, and the steps of watched commands.
//!
//! Every report repeats the agent's current faults and requests, so none is lost when the leader
//! changes.

use convoy_common::ids::{NodeId, WorkerRef};
use convoy_common::stacks::ProcessStack;
use convoy_common::watch::WatchedSteps;
use convoy_state_machine::Command;

use super::proposals::Waiter;
use super::{AgentDirective, Leader, LeaderError};
use crate::command_log::Log;

/// A node's encoded load report. Used only for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WireLoad(pub(crate) Vec<u8>);

#[derive(Clone, Debug)]
pub(crate) struct LoadReport {
    pub(crate) encoded: WireLoad,
    /// The node's fault, truncated to the length that the state stores, so the two can be compared.
    pub(crate) fault: Option<String>,
    /// Why the node retries a part of its current upload, if it does.
    pub(crate) upload_retry: Option<String>,
    pub(crate) workers: Vec<WorkerLoad>,
}

#[derive(Clone, Debug)]
pub(crate) struct WorkerLoad {
    pub(crate) worker: WorkerRef,
    pub(crate) gpus: Option<WorkerGpus>,
    pub(crate) restart_reason: Option<String>,
    pub(crate) steps: Option<WatchedSteps>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct WorkerGpus {
    /// From 0 to 1.
    pub(crate) utilization: f64,
    pub(crate) memory_used_bytes: u64,
    /// Whether the worker's sandbox hides the node's other GPUs from it.
    pub(crate) lacks_peer_access: bool,
}

impl<L: Log> Leader<L> {
    pub(super) fn on_load_report(&mut self, node: &NodeId, report: LoadReport) {
        let Some(session) = self.sessions.agent_mut(node) else {
            return;
        };
        session.load = Some(report.encoded);
        let agent = session.agent_ref(node);
        let stored = self.cluster.node(node).map(|stored| &stored.fault);
        if stored != Some(&report.fault) {
            let fault = report.fault;
            let command = Command::RecordNodeFault { agent, fault };
            self.proposals.propose(command, Waiter::Nobody);
        }
        self.on_upload_retry(node, report.upload_retry);
        for load in report.workers {
            self.on_worker_load(node, load);
        }
    }

    /// Tells the node's agent to clear its faults. Call when an admin's undrain is applied, even
    /// for a node that wasn't drained. The directive is sent only if the agent has reported a
    /// fault, because only then is it known to support the directive.
    pub(super) fn clear_faults(&mut self, node: &NodeId) -> Result<(), LeaderError> {
        let stored = self.cluster.node(node).filter(|stored| stored.is_alive());
        if stored.is_none_or(|stored| stored.fault.is_none()) {
            return Ok(());
        }
        let agent = self.sessions.agent(node);
        let sent = agent.and_then(|agent| agent.outbound.send(AgentDirective::ClearFaults).ok());
        sent.ok_or_else(|| {
            LeaderError::RetryLater(format!("the agent of node {node} is reconnecting"))
        })
    }

    fn on_worker_load(&mut self, node: &NodeId, load: WorkerLoad) {
        let worker = load.worker;
        let Ok((job, assigned)) = self.cluster.current_worker(&worker) else {
            return;
        };
        if assigned.node != *node || !assigned.is_live() || job.phase.is_over() {
            return;
        }
        if let Some(gpus) = load.gpus
            && let Some(live) = self.jobs.get_mut(&worker.job)
        {
            live.record_gpus(&worker, gpus);
            self.usage_reports.record(job, gpus.utilization);
            self.views.mark_changed(&worker.job);
        }
        if let Some(reason) = load.restart_reason
            && assigned.restart_reason.is_none()
        {
            let worker = worker.clone();
            let command = Command::RestartWorker { worker, reason };
            self.proposals.propose(command, Waiter::Nobody);
        }
        if let Some(steps) = load.steps.filter(|_| job.spec.is_watched())
            && let Some((live, mut cx)) = self.job_context(&worker.job)
        {
            live.record_steps(&mut cx, &worker, steps);
        }
    }

    pub(super) fn on_command_stacks(
        &mut self,
        node: &NodeId,
        worker: &WorkerRef,
        stacks: Vec<ProcessStack>,
    ) {
        let current = self.cluster.current_worker(worker);
        if current.is_ok_and(|(_, assigned)| assigned.node == *node)
            && let Some((live, mut cx)) = self.job_context(&worker.job)
        {
            live.on_stacks(&mut cx, worker, stacks);
        }
    }
}

//! Handles agents' reports that a worker's process has started or ended, by proposing the commands
//! that record this in the replicated state.

use convoy_common::ids::{NodeId, WorkerRef};
use convoy_state_machine::command::{AgentRef, Command};
use convoy_state_machine::job::ExitReport;
use convoy_state_machine::runs::record_master_port;

use super::proposals::Waiter;
use super::sessions::Peer;
use super::{Leader, WorkerExit};
use crate::command_log::Log;

impl<L: Log> Leader<L> {
    pub(super) fn on_worker_started(
        &mut self,
        agent: AgentRef,
        worker: WorkerRef,
        pid: u32,
        log_path: String,
        master_port: Option<u16>,
    ) {
        tracing::info!(%worker, pid, %log_path, "worker started");
        // Worker 0 of a job that runs a command reports the port that the other workers connect to.
        if let Some(port) = master_port
            && let Some(command) = record_master_port(&self.cluster, &worker, port)
        {
            self.proposals.propose(command, Waiter::Nobody);
        }
        let command = Command::WorkerStarted {
            agent,
            worker,
            pid,
            log_path,
        };
        self.proposals.propose(command, Waiter::Nobody);
    }

    /// Proposes an exit from an agent's hello. It must be committed before the registration, which
    /// marks the workers of an earlier agent as killed, and lets the job start again on this node.
    pub(super) fn record_unreported_exit(&mut self, node: &NodeId, exit: WorkerExit) {
        let Ok((job, assigned)) = self.cluster.current_worker(&exit.worker) else {
            return;
        };
        let Some(registered) = self.cluster.node(node) else {
            return;
        };
        if job.is_command() && assigned.node == *node && exit.token == Some(job.token()) {
            let agent = AgentRef {
                node: node.clone(),
                incarnation: registered.incarnation,
            };
            self.on_worker_exited(agent, exit.worker, exit.exit_report);
        }
    }

    pub(super) fn on_worker_exited(
        &mut self,
        agent: AgentRef,
        worker: WorkerRef,
        mut exit_report: ExitReport,
    ) {
        tracing::info!(%worker, how = %exit_report.description, cause = ?exit_report.cause(), "worker ended");
        self.sessions.stop_monitoring(&Peer::Worker(worker.clone()));
        if let Some((job, mut cx)) = self.job_context(&worker.job) {
            job.on_exited(&mut cx, &worker, &mut exit_report);
        }
        let command = Command::WorkerEnded {
            agent,
            worker,
            exit_report,
        };
        self.proposals.propose(command, Waiter::Nobody);
    }
}

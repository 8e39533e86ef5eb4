//! Commands by which agents report faulty hardware and have their workers restarted.

use convoy_common::ids::WorkerRef;

use super::Cluster;
use crate::command::{AgentRef, CommandResult, Outcome};
use crate::text::truncate_reason;

impl Cluster {
    /// Records the node's current fault, or clears it. Storing the fault keeps a new leader from
    /// reporting the same one again.
    pub(super) fn record_node_fault(
        &mut self,
        agent: &AgentRef,
        fault: Option<String>,
    ) -> CommandResult {
        let fault = fault.map(truncate_reason);
        if self.current_agent(agent)?.fault == fault {
            return Ok(Outcome::Unchanged);
        }
        if let Some(node) = self.nodes.get_mut(&agent.node) {
            node.fault = fault;
        }
        Ok(Outcome::Done)
    }

    /// Marks the worker for a graceful restart. [`Cluster::leave_reason`] then makes it leave its
    /// job.
    pub(super) fn restart_worker(&mut self, worker: &WorkerRef, reason: String) -> CommandResult {
        let (_, assigned) = self.current_worker(worker)?;
        if !assigned.is_live() || assigned.restart_reason.is_some() {
            return Ok(Outcome::Unchanged);
        }
        if let Some(assigned) = self.job_mut(&worker.job)?.workers.get_mut(&worker.worker) {
            assigned.restart_reason = Some(truncate_reason(reason));
        }
        Ok(Outcome::Done)
    }
}

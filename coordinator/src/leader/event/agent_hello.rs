//! The first message of an agent's session.

use convoy_common::ids::{ClusterEpoch, WorkerRef};
use convoy_common::owner::OwnerToken;
use convoy_state_machine::command::AgentRef;
use convoy_state_machine::job::ExitReport;
use convoy_state_machine::node::NodeOffer;

#[derive(Clone, Debug)]
pub(crate) struct AgentHello {
    pub(crate) agent: AgentRef,
    pub(crate) offer: NodeOffer,
    /// Whether the agent supports and allows [`super::AgentDirective::InjectFault`].
    pub(crate) allows_chaos: bool,
    /// The highest cluster epoch that the agent has seen.
    pub(crate) epoch: Option<ClusterEpoch>,
    /// The exits that this agent or its predecessor could not report.
    pub(crate) command_exits: Vec<WorkerExit>,
}

#[derive(Clone, Debug)]
pub(crate) struct WorkerExit {
    pub(crate) worker: WorkerRef,
    /// The job's owner token.
    pub(crate) token: Option<OwnerToken>,
    pub(crate) exit_report: ExitReport,
}

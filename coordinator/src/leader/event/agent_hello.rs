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
    /// The highest cluster epoch that the agent has seen. `None` from older builds.
    pub(crate) epoch: Option<ClusterEpoch>,
    /// Whether the agent supports [`super::AgentDirective::Clean`].
    pub(crate) supports_cleanup: bool,
    /// Whether the agent supports [`super::AgentDirective::VerifyCopies`].
    pub(crate) verifies_copies: bool,
    /// Whether the agent supports [`super::AgentDirective::CancelUpload`].
    pub(crate) cancels_uploads: bool,
    /// Whether the agent supports the directive `DeleteAbandonedSlices`.
    pub(crate) deletes_abandoned_slices: bool,
    /// The exits that this agent or its predecessor could not report.
    pub(crate) command_exits: Vec<WorkerExit>,
    /// Whether the agent fetches the files of a command that moves to its node.
    pub(crate) restores_files: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct WorkerExit {
    pub(crate) worker: WorkerRef,
    /// The job's owner token. `None` from older agents.
    pub(crate) token: Option<OwnerToken>,
    pub(crate) exit_report: ExitReport,
}

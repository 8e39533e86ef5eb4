//! An agent's report that a worker's process has exited.

use convoy_common::ids::WorkerRef;
use convoy_common::owner::OwnerToken;
use convoy_state_machine::job::ExitReport;

#[derive(Clone, Debug)]
pub(crate) struct WorkerExit {
    pub(crate) worker: WorkerRef,
    /// The job's owner token. `None` from older agents.
    pub(crate) token: Option<OwnerToken>,
    pub(crate) exit_report: ExitReport,
}

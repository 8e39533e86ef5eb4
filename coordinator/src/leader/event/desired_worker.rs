//! What the leader sends an agent about each worker that it should run.

use std::sync::Arc;

use convoy_common::command::Rendezvous;
use convoy_common::ids::{SlotIndex, UserName, WorkerRef};
use convoy_common::owner::JobOwner;

/// A worker that an agent should be running, with all that the agent needs to start it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DesiredWorker {
    pub(crate) worker: WorkerRef,
    pub(crate) slot: SlotIndex,
    pub(crate) spec_json: Arc<str>,
    pub(crate) owner: JobOwner,
    pub(crate) is_confined: bool,
    pub(crate) user: Option<UserName>,
    pub(crate) rendezvous: Option<Rendezvous>,
}

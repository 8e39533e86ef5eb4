//! A checkpoint that a lost cluster committed, as an agent of the recovered one finds it.

use convoy_common::ids::{Attempt, JobId};
use serde::{Deserialize, Serialize};

use super::AgentRef;
use crate::records::Checkpoint;

/// The newest checkpoint of a job on one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FoundCheckpoint {
    /// The agent that read its manifest.
    pub agent: AgentRef,
    /// The job in whose folder it lies.
    pub job: JobId,
    /// Fences what was formed before, if the job continues from it.
    pub attempt: Attempt,
    /// With its folder on that node, and without holders.
    pub checkpoint: Checkpoint,
}

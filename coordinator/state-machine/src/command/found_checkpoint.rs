//! After disaster recovery, an agent's report of a checkpoint on its disk that the lost cluster
//! committed.

use convoy_common::ids::{Attempt, JobId};
use serde::{Deserialize, Serialize};

use super::AgentRef;
use crate::records::Checkpoint;

/// The newest checkpoint of a job on one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FoundCheckpoint {
    /// The agent that read its manifest.
    pub agent: AgentRef,
    pub job: JobId,
    /// Fences all earlier attempts if the job continues from this checkpoint.
    pub attempt: Attempt,
    /// Has the folder on that node, and no holders.
    pub checkpoint: Checkpoint,
}

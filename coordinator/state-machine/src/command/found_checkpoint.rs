//! An agent's report of a checkpoint that it found on its disk after the cluster was recovered from
//! a disaster. The lost cluster committed the checkpoint, but the recovered state may not know it.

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
    /// If the job continues from this checkpoint, reports from earlier attempts to form its group
    /// of workers are rejected.
    pub attempt: Attempt,
    /// Its folder is the path on the agent's node. Its list of holders (nodes with a copy) is
    /// empty.
    pub checkpoint: Checkpoint,
}

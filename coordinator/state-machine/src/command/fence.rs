//! The identities that reports carry, so that those of replaced workers and agents can be rejected.

use std::fmt;

use convoy_common::ids::{Attempt, Generation, NodeId, WorkerRef};
use serde::{Deserialize, Serialize};

use crate::node::AgentIncarnation;
use crate::records::CheckpointKey;

/// Identifies the sender of a worker's report. Job, incarnation, generation and attempt are all
/// checked when the command is applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    pub worker: WorkerRef,
    /// The generation that the report is about.
    pub generation: Generation,
    /// The attempt that formed that generation.
    pub attempt: Attempt,
}

impl CheckpointKey {
    /// The fence for a report of this checkpoint by `worker`.
    pub(crate) fn fence(&self, worker: WorkerRef) -> Fence {
        Fence {
            worker,
            generation: self.generation,
            attempt: self.attempt,
        }
    }
}

/// Identifies one incarnation (process) of a node's agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentRef {
    pub node: NodeId,
    pub incarnation: AgentIncarnation,
}

impl fmt::Display for AgentRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, incarnation } = self;
        write!(f, "agent of node {node} (incarnation {incarnation})")
    }
}

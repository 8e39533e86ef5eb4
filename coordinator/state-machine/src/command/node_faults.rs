//! Commands about nodes that have lost files, can't start a job, or are slow.

use convoy_common::ids::{Generation, JobId, NodeId, StepIndex, WorkerRef};
use serde::{Deserialize, Serialize};

/// See [`super::Command::CopyLost`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyLoss {
    pub job: JobId,
    pub generation: Generation,
    pub step: StepIndex,
    /// The holder; for a checkpoint in a shared folder, the node that could not read it.
    pub node: NodeId,
    pub reason: String,
}

/// See [`super::Command::ForgetNode`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRemoval {
    pub node: NodeId,
    /// Remove the node even if it has the only copy of a checkpoint.
    pub force: bool,
}

/// See [`super::Command::RequeueJob`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requeue {
    pub job: JobId,
    /// Nodes that the job avoids until it trains.
    pub avoid: Vec<NodeId>,
    pub reason: String,
}

/// See [`super::Command::WorkerSlow`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowWorker {
    pub worker: WorkerRef,
    /// The worker's time per data shard, in percent of the other workers' median.
    pub percent: u32,
}

//! Commands about nodes that have lost files, can't start a job, or are slow.
#![expect(
    missing_docs,
    reason = "fields without a comment are what their names say"
)]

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
    /// Also if it has the only copy of a checkpoint.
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
    /// Its time for a data shard, in percent of the median of the others.
    pub percent: u32,
}

//! The payloads of commands about nodes that have lost files, are removed, can't start a job, or
//! are slow.

use convoy_common::ids::{Generation, JobId, NodeId, StepIndex, WorkerRef};
use serde::{Deserialize, Serialize};

/// See [`super::Command::CopyLost`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyLoss {
    pub job: JobId,
    pub generation: Generation,
    pub step: StepIndex,
    /// The node that held the copy or, for a checkpoint in a shared folder, the node that could not
    /// read it.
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
    /// `None` once the worker is fast again, which cancels its replacement.
    pub slowness: Option<Slowness>,
}

/// The measurements of a slow worker, and whether it will be replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slowness {
    /// The worker's time per data shard (one fixed part of each batch).
    pub shard_us: u64,
    /// The median of that time in its group.
    pub median_us: u64,
    /// Sets [`crate::job::AssignedWorker::is_slow`].
    pub is_replaced: bool,
    /// Waiting for data explains most of the delay, so the node may not be its cause.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waits_for_data: bool,
}

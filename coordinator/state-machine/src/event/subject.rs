//! The job, node, worker, generation and step that a cluster event refers to.

use convoy_common::ids::{Generation, JobId, NodeId, StepIndex, WorkerId, WorkerRef};
use serde::{Deserialize, Serialize};

/// Fields that don't apply to the event are `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventSubject {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<WorkerId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<Generation>,
    /// Completed steps of the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<StepIndex>,
}

impl EventSubject {
    pub(super) fn job(job: &JobId) -> Self {
        Self {
            job: Some(job.clone()),
            ..Self::default()
        }
    }

    pub(super) fn node(node: &NodeId) -> Self {
        Self {
            node: Some(node.clone()),
            ..Self::default()
        }
    }

    pub(super) fn worker(worker: &WorkerRef, node: &NodeId) -> Self {
        Self {
            job: Some(worker.job.clone()),
            node: Some(node.clone()),
            worker: Some(worker.worker),
            ..Self::default()
        }
    }

    pub(super) fn generation(job: &JobId, generation: Generation) -> Self {
        Self {
            generation: Some(generation),
            ..Self::job(job)
        }
    }

    pub(super) fn at_step(self, step: StepIndex) -> Self {
        Self {
            step: Some(step),
            ..self
        }
    }
}

//! Where the workers of a followed job run, which determines how they are stopped and how long the
//! job may wait for nodes.

use std::time::Duration;

use convoy_client::JobsClient;
use convoy_common::ids::JobId;
use convoy_process::ExitDescription;
use convoy_proto::v1;

use super::agent::LocalAgent;
use crate::allocation::AllocationNode;

/// How long a multi-node job may wait for nodes. Slurm never restores a node, so its timeout only
/// has to cover forming a generation.
const SLURM_NODE_TIMEOUT: Duration = Duration::from_secs(180);
const RENDEZVOUS_NODE_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) enum WorkerHost<'a> {
    /// The local agent of a single-node run.
    Agent(&'a mut LocalAgent),
    /// The local agent and those of the other nodes of a multi-node run.
    Allocation(&'a mut AllocationNode),
    /// A standing cluster, which runs independently of this process.
    Cluster,
}

/// Which workers a stop affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopScope {
    Job,
    /// Only this node's workers; the job continues on the others.
    Node,
}

impl WorkerHost<'_> {
    pub(super) fn agent(&mut self) -> Option<&mut LocalAgent> {
        match self {
            Self::Agent(agent) => Some(agent),
            Self::Allocation(allocation_node) => Some(&mut allocation_node.agent),
            Self::Cluster => None,
        }
    }

    pub(super) fn member(&self) -> Option<&AllocationNode> {
        match self {
            Self::Allocation(allocation_node) => Some(allocation_node),
            Self::Agent(_) | Self::Cluster => None,
        }
    }

    /// Waits for the local agent to exit. Never completes if there is none.
    pub(super) async fn exited(&mut self) -> ExitDescription {
        match self.agent() {
            Some(agent) => agent.exited().await,
            None => std::future::pending().await,
        }
    }

    /// Whether an interrupt keeps the job for `--resume` instead of cancelling it.
    pub(super) fn is_resumable(&self, view: &v1::JobView) -> bool {
        match self {
            Self::Agent(_) => view.generation > 0,
            Self::Allocation(_) => true,
            Self::Cluster => false,
        }
    }

    /// Makes the local workers leave without losing a step.
    pub(super) async fn save_and_stop(
        &self,
        jobs: &JobsClient,
        job: &JobId,
        reason: &str,
    ) -> anyhow::Result<StopScope> {
        match self.member() {
            None => jobs.drain_node(&LocalAgent::node()?, Some(reason)).await?,
            Some(allocation_node) if allocation_node.try_to_leave(reason).await? => {
                return Ok(StopScope::Node);
            }
            Some(_) => jobs.pause(job, reason).await?,
        }
        Ok(StopScope::Job)
    }

    /// Whether the job is waiting for nodes. Loading workers of a multi-node run don't count:
    /// loading may be slow, and the leader detects stalls.
    pub(super) fn waits_for_nodes(&self, view: &v1::JobView) -> bool {
        view.state() == v1::JobState::Waiting && !(self.member().is_some() && is_loading(view))
    }

    /// Returns why the job can't continue, if no suitable node can be expected after `waited`.
    pub(super) fn stuck_reason(&self, view: &v1::JobView, waited: Duration) -> Option<String> {
        let (job, reason) = (&view.job_id, &view.reason);
        match self {
            Self::Agent(_) => (!view.barred_nodes.is_empty()).then(|| {
                format!("job {job} can't continue on this machine: {reason}; --resume continues it on a machine like the one that it ran on")
            }),
            Self::Allocation(allocation_node) => {
                let timeout = allocation_node.launch.slurm.as_ref().map_or(RENDEZVOUS_NODE_TIMEOUT, |_| SLURM_NODE_TIMEOUT);
                (waited >= timeout).then(|| {
                    format!("job {job} has waited for {} s: {reason}; --resume continues it on other nodes", timeout.as_secs())
                })
            }
            Self::Cluster => None,
        }
    }
}

fn is_loading(view: &v1::JobView) -> bool {
    let mut live = view.workers.iter().filter(|worker| worker.gone.is_none());
    live.any(|worker| matches!(worker.state.as_str(), "assigned" | "started"))
}

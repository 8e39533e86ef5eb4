//! Where the workers of a followed job run: on this machine alone (a *local* run), on the nodes of
//! a multi-node run, or on a standing cluster. This determines how they are stopped and how long
//! the job may wait for nodes.

use std::time::Duration;

use convoy_cli::Interrupt;
use convoy_client::JobsClient;
use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_common::ids::JobId;
use convoy_common::worker_stage::WorkerStage;
use convoy_process::ExitDescription;
use convoy_proto::v1;
use convoy_status::job_diagnostic;

use super::spot_notice;
use crate::allocation::{AllocationNode, LocalAgent};

/// How long a multi-node job may wait for nodes. Slurm never replaces a lost node, so under Slurm
/// the timeout only has to let the remaining workers regroup.
const SLURM_NODE_TIMEOUT: Duration = Duration::from_secs(180);
const RENDEZVOUS_NODE_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) enum WorkerHost<'a> {
    /// The allocation that this node is part of.
    Node(&'a mut AllocationNode),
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
            Self::Node(node) => Some(&mut node.agent),
            Self::Cluster => None,
        }
    }

    /// This node, if it joined through a rendezvous and so may have peers.
    pub(super) fn rendezvous_node(&self) -> Option<&AllocationNode> {
        match self {
            Self::Node(node) if !node.is_local() => Some(node),
            Self::Node(_) | Self::Cluster => None,
        }
    }

    pub(super) fn is_local(&self) -> bool {
        matches!(self, Self::Node(node) if node.is_local())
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
            // A local job that has not trained yet (generation 0) has nothing to resume.
            Self::Node(node) => !node.is_local() || view.generation > 0,
            Self::Cluster => false,
        }
    }

    /// Makes the local workers leave without losing a step.
    pub(super) async fn save_and_stop(
        &self,
        jobs: &JobsClient,
        job: &JobId,
        interrupt: Interrupt,
    ) -> anyhow::Result<StopScope> {
        let reason = interrupt.reason();
        match self {
            Self::Node(node) if node.is_local() => {
                jobs.drain_node(node.name(), Some(reason)).await?
            }
            // `--pause-after-epoch` is meant for the whole job, and a signal only for this node.
            Self::Node(node)
                if interrupt != Interrupt::Planned && node.try_to_leave(reason).await? =>
            {
                return Ok(StopScope::Node);
            }
            Self::Node(node) if interrupt == Interrupt::SpotNotice => {
                spot_notice::announce(node, job).await;
                jobs.pause(job, reason).await?
            }
            Self::Node(_) | Self::Cluster => jobs.pause(job, reason).await?,
        }
        Ok(StopScope::Job)
    }

    /// Names the spot notice that has paused a multi-node job, if one has.
    pub(super) fn spot_notice(&self, view: &v1::JobView) -> Option<String> {
        spot_notice::describe(self.rendezvous_node()?, view)
    }

    /// Whether the job is waiting for nodes. A multi-node job whose workers are still loading does
    /// not count: loading may be slow, and the leading coordinator detects stalls.
    pub(super) fn waits_for_nodes(&self, view: &v1::JobView) -> bool {
        view.state() == v1::JobState::Waiting
            && !(self.rendezvous_node().is_some() && is_loading(view))
    }

    /// Returns why the job can't continue, if no suitable node can be expected after `waited`.
    pub(super) fn stuck_reason(&self, view: &v1::JobView, waited: Duration) -> Option<Diagnostic> {
        let (problem, hint) = match self {
            Self::Node(node) if node.is_local() => {
                let excluded = view.barred_nodes.first()?;
                if excluded.has_changed_code {
                    return Some(Diagnostic::error(Code::CHANGED_CODE, &excluded.reason));
                }
                let hint = "use --resume on a machine with the same kind of hardware as before";
                ("can't continue on this machine".to_owned(), hint)
            }
            Self::Node(node) => {
                let timeout = match node.launch.slurm {
                    Some(_) => SLURM_NODE_TIMEOUT,
                    None => RENDEZVOUS_NODE_TIMEOUT,
                };
                if waited < timeout {
                    return None;
                }
                let problem = format!("has been unable to train for {} s", timeout.as_secs());
                (problem, "use --resume to continue on other nodes")
            }
            Self::Cluster => return None,
        };
        // The hints of the wait itself no longer apply, because the run ends.
        let mut error = job_diagnostic(view).context(format!("job {} {problem}", view.job_id));
        error.hints = vec![hint.to_owned()];
        Some(error.with_severity(Severity::Error))
    }

    /// What the user can do after the connection to the coordinators was lost.
    pub(super) fn lost_coordinator_hint(&self, job: &JobId) -> Option<String> {
        match self {
            Self::Node(node) if node.is_local() => None,
            Self::Node(_) => {
                Some("if a majority of the coordinators was lost, continue with --resume".into())
            }
            Self::Cluster => Some(format!(
                "the job may still be running: `convoy describe {job}` shows its state"
            )),
        }
    }
}

fn is_loading(view: &v1::JobView) -> bool {
    let live = view.workers.iter().filter(|worker| worker.gone.is_none());
    let mut stages = live.filter_map(|worker| WorkerStage::parse(&worker.state));
    stages.any(|stage| matches!(stage, WorkerStage::Assigned | WorkerStage::Started))
}

//! Who runs the workers of a job that is followed, and what it takes to stop them.

use std::time::Duration;

use convoy_client::JobsClient;
use convoy_common::ids::JobId;
use convoy_process::ExitDescription;
use convoy_proto::v1;

use super::agent::LocalAgent;
use crate::allocation::Member;

/// How long the job of an allocation may wait for nodes. Slurm brings none back, so there it is
/// only longer than a generation may take to form.
const SLURM_WAIT: Duration = Duration::from_secs(180);
const RENDEZVOUS_WAIT: Duration = Duration::from_secs(600);

/// Who runs the workers.
pub(crate) enum WorkersAt<'a> {
    /// An agent of our own, which ends with the run.
    Agent(&'a mut LocalAgent),
    /// That agent and those of the other members.
    Allocation(&'a mut Member),
    /// Nodes of a cluster, which go on without us.
    Nodes,
}

/// Whose workers leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Job,
    /// The job goes on elsewhere.
    Node,
}

impl WorkersAt<'_> {
    pub(super) fn agent(&mut self) -> Option<&mut LocalAgent> {
        match self {
            Self::Agent(agent) => Some(agent),
            Self::Allocation(member) => Some(&mut member.agent),
            Self::Nodes => None,
        }
    }

    pub(super) fn member(&self) -> Option<&Member> {
        match self {
            Self::Allocation(member) => Some(member),
            Self::Agent(_) | Self::Nodes => None,
        }
    }

    /// How our agent ended, once it has.
    pub(super) async fn exited(&mut self) -> ExitDescription {
        match self.agent() {
            Some(agent) => agent.exited().await,
            None => std::future::pending().await,
        }
    }

    /// Whether a job in this state is kept for `--resume`, instead of being cancelled.
    pub(super) fn saves(&self, view: &v1::JobView) -> bool {
        match self {
            Self::Agent(_) => view.generation > 0,
            Self::Allocation(_) => true,
            Self::Nodes => false,
        }
    }

    /// Has our workers leave without losing a step.
    pub(super) async fn save(
        &self,
        jobs: &JobsClient,
        job: &JobId,
        reason: &str,
    ) -> anyhow::Result<Scope> {
        match self.member() {
            None => jobs.drain_node(&LocalAgent::node()?, Some(reason)).await?,
            Some(member) if member.try_to_leave(reason).await? => return Ok(Scope::Node),
            Some(_) => jobs.pause(job, reason).await?,
        }
        Ok(Scope::Job)
    }

    /// Whether time counts for [`WorkersAt::dead_end`]. Workers may take long to load, and the
    /// leader notices when they make no progress.
    pub(super) fn waits_for_nodes(&self, view: &v1::JobView) -> bool {
        view.state() == v1::JobState::Waiting && !(self.member().is_some() && is_loading(view))
    }

    /// Why a job can't go on that has waited this long for nodes: none will come.
    pub(super) fn dead_end(&self, view: &v1::JobView, waited: Duration) -> Option<String> {
        let (job, reason) = (&view.job_id, &view.reason);
        match self {
            Self::Agent(_) => (!view.barred_nodes.is_empty()).then(|| {
                format!("job {job} can't continue on this machine: {reason}; --resume continues it on a machine like the one that it ran on")
            }),
            Self::Allocation(member) => {
                let limit = member.launch.slurm.as_ref().map_or(RENDEZVOUS_WAIT, |_| SLURM_WAIT);
                (waited >= limit).then(|| {
                    format!("job {job} has waited for {} s: {reason}; --resume continues it on other nodes", limit.as_secs())
                })
            }
            Self::Nodes => None,
        }
    }
}

fn is_loading(view: &v1::JobView) -> bool {
    let mut live = view.workers.iter().filter(|worker| worker.gone.is_none());
    live.any(|worker| matches!(worker.state.as_str(), "assigned" | "started"))
}

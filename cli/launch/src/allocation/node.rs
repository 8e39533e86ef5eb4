//! Runs one node of an *allocation*, the temporary cluster of the nodes that run the same command.
//! Each node has an agent, which starts workers, and may have a coordinator. The node with the
//! first coordinator is the *founder*. Each start or resume of a run is a *launch*, and the
//! *roster* lists its coordinators.

mod founder;
mod startup;

use std::path::{Path, PathBuf};
use std::time::Duration;

use convoy_client::{Caller, CoordinatorAddress, CoordinatorsClient, JobsClient};
use convoy_common::ids::NodeId;
use convoy_coordinator::Coordinator;
use convoy_proto::v1;
use tokio::time::{sleep, timeout};

use super::agent::LocalAgent;
use super::launch_config::LaunchConfig;
use super::rendezvous::Admission;
use super::replicas::ReplicaFolders;
use super::roster::Roster;
use crate::live::PublishedRun;

/// Time for the founder to read an earlier log and start, and for the agents to attach.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long coordinators keep serving so that other nodes learn that the run has ended.
const LINGER: Duration = Duration::from_secs(15);
/// The timeout of queries that are retried or optional.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// A node that has been silent for longer is about to be declared lost.
const MAX_SILENCE_MS: u64 = 2_500;
const POLL_PERIOD: Duration = Duration::from_millis(20);

/// Where a node keeps its files, and what its workers get beside the spec. All paths are absolute.
pub struct NodePaths<'a> {
    pub work_dir: &'a Path,
    /// The folder against which the relative paths of specs are resolved.
    pub specs_from: &'a Path,
    /// The network file that the spec names by its hash.
    pub network_file: Option<&'a Path>,
    /// Overrides the agent's input store with the one that holds the downloaded data.
    pub input_dir: Option<PathBuf>,
    /// The Python for a job with a script.
    pub python: Option<&'a Path>,
    /// The name of the Python environment that the spec asks for. A run has no admin to define
    /// named environments, so `python` is used under that name.
    pub environment: Option<&'a str>,
    /// Replaces `checkpoints.every_minutes`. All nodes must have the same value.
    pub checkpoint_minutes: Option<f64>,
    /// The epoch after which the workers wait for a pause. The earliest of all nodes counts.
    pub pause_epoch: Option<u32>,
    pub logs: PathBuf,
    pub replicas: ReplicaFolders,
}

/// A running node of an allocation.
pub struct AllocationNode {
    pub(crate) launch: LaunchConfig,
    pub caller: Caller,
    pub agent: LocalAgent,
    admission: Box<Admission>,
    coordinator: Option<Coordinator>,
    replicas: ReplicaFolders,
    /// Whether this founder restored the state of an earlier launch, which includes the job. Not
    /// set in a local run, which has only one launch.
    pub(crate) is_resumed: bool,
    /// Set on the founder of a run, once it has its job.
    pub(crate) published: Option<PublishedRun>,
}

impl AllocationNode {
    pub(crate) fn roster(&self) -> &Roster {
        &self.admission.roster
    }

    /// An id that is different for each launch of a run.
    pub(crate) fn launch_id(&self) -> String {
        format!("{:016x}", self.roster().cluster)
    }

    pub(crate) fn name(&self) -> &NodeId {
        &self.admission.assignment.node
    }

    pub(crate) fn is_local(&self) -> bool {
        self.admission.is_local()
    }

    pub fn is_founder(&self) -> bool {
        self.admission.is_founder()
    }

    pub(crate) fn founder_address(&self) -> &CoordinatorAddress {
        // A list of coordinators is never empty.
        &self.caller.endpoints().addresses()[0]
    }

    pub(crate) fn has_coordinator(&self) -> bool {
        self.coordinator.is_some()
    }

    pub(crate) fn jobs(&self) -> JobsClient {
        JobsClient::new(self.caller.clone())
    }

    /// Saves the job's progress, which determines the founder of the next launch.
    pub(crate) fn record_step(&self, step: u64) {
        if let Some(index) = self.admission.coordinator_index() {
            // Ignore a write error; the coordinator itself reports a full disk.
            let _ = self
                .replicas
                .record_step(self.roster().launch, index as u64 + 1, step);
        }
    }

    /// `None` if the query fails or times out.
    async fn nodes(&self) -> Option<Vec<v1::NodeView>> {
        timeout(QUERY_TIMEOUT, self.jobs().list_nodes())
            .await
            .ok()?
            .ok()
    }

    /// Whether this node has a coordinator and all those before it in the roster are lost.
    pub(crate) async fn is_first_surviving_coordinator(&self) -> bool {
        let Some(index) = self.admission.coordinator_index() else {
            return false;
        };
        let Some(nodes) = self.nodes().await else {
            return false;
        };
        let is_lost = |name: &NodeId| {
            nodes.iter().any(|node| {
                node.node_id == name.as_str()
                    && (node.lost.is_some() || node.silent_ms > Some(MAX_SILENCE_MS))
            })
        };
        self.roster().coordinators[..index]
            .iter()
            .all(|(name, _)| is_lost(name))
    }

    pub async fn has_founder_left(&self) -> anyhow::Result<bool> {
        let founder = self
            .roster()
            .coordinators
            .first()
            .map(|(name, _)| name.as_str());
        let nodes = self.jobs().list_nodes().await?;
        Ok(nodes
            .iter()
            .any(|node| Some(node.node_id.as_str()) == founder && node.lost.is_some()))
    }

    /// Whether no job needs this node any more, after [`AllocationNode::try_to_leave`].
    pub(crate) async fn is_drained(&self) -> bool {
        let nodes = self.nodes().await.unwrap_or_default();
        nodes
            .iter()
            .any(|node| node.node_id == self.name().as_str() && node.is_drained)
    }

    /// Drains this node (asks the cluster to move work off it), and returns whether the others can
    /// continue without it. The check runs after the drain is committed, so if several nodes leave
    /// at once, the last one sees all their drains.
    pub(crate) async fn try_to_leave(&self, reason: &str) -> anyhow::Result<bool> {
        // Slurm signals all tasks at once, so none would remain. A run with a fixed number of nodes
        // has none to spare.
        if self.launch.slurm.is_some() || self.launch.nodes.max == self.launch.nodes.min {
            return Ok(false);
        }
        self.jobs().drain_node(self.name(), Some(reason)).await?;
        let mut remaining = self.jobs().list_nodes().await?;
        remaining.retain(|node| node.lost.is_none() && node.drains.is_none());
        let status = CoordinatorsClient::new(self.caller.clone())
            .status()
            .await?;
        // A majority of the coordinators must be active on nodes that stay. Ids count from 1.
        let coordinators = (1..).zip(&self.roster().coordinators);
        let remaining_voters = coordinators.filter(|(id, (name, _))| {
            let member = status.members.iter().find(|member| member.id == *id);
            let progress = member.and_then(|member| member.progress.as_ref());
            // The coordinator that answered is evidently active.
            let is_active = *id == status.id || progress.is_some_and(|progress| progress.is_active);
            is_active && remaining.iter().any(|node| node.node_id == name.as_str())
        });
        let has_majority = 2 * remaining_voters.count() > self.roster().coordinators.len();
        Ok(has_majority && remaining.len() >= self.launch.nodes.min as usize)
    }

    /// Stops the coordinator; call after stopping the agent. With `is_cluster_shutdown`, first
    /// waits for the other nodes to leave. With `is_final`, also removes the Raft logs.
    pub async fn stop(mut self, is_cluster_shutdown: bool, is_final: bool) {
        self.admission.tasks.abort_all();
        // Keep serving until no node is left in the cluster, or it no longer answers.
        if self.coordinator.is_some() && is_cluster_shutdown {
            let others_left = async {
                let is_alive = |node: &v1::NodeView| node.lost.is_none();
                while self
                    .nodes()
                    .await
                    .is_some_and(|nodes| nodes.iter().any(is_alive))
                {
                    sleep(POLL_PERIOD).await;
                }
            };
            let _ = timeout(LINGER, others_left).await;
        }
        if is_cluster_shutdown {
            self.launch.clean_up();
        }
        match self.coordinator {
            Some(coordinator) if is_cluster_shutdown => coordinator.shutdown_with_cluster().await,
            Some(coordinator) => coordinator.shutdown().await,
            None => {}
        }
        // Nodes may share the folder, so only the last of them removes it.
        if is_final && (self.admission.is_local() || self.replicas.is_last_lock_holder()) {
            self.replicas.remove();
        }
    }
}

//! Runs one node of an allocation (the temporary cluster of a multi-node command): its agent, and
//! possibly a coordinator. The node with the first coordinator is the *founder*.

mod founder;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use convoy_client::{Caller, CoordinatorAddress, CoordinatorsClient, Endpoints, JobsClient};
use convoy_common::ids::NodeId;
use convoy_coordinator::{Coordinator, CoordinatorSettings, ReplicaId, StartMode};
use convoy_output::eprint_line;
use convoy_proto::v1;
use convoy_telemetry::LogTarget;
use tokio::time::{sleep, timeout};

use super::launch::LaunchConfig;
use super::rendezvous::Admission;
use super::replicas::ReplicaFolders;
use super::roster::Roster;
use crate::run::{AgentCommand, AgentPeers, LocalAgent};

/// Time for the founder to read an earlier log and start, and for the agents to attach.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long coordinators keep serving so that other nodes learn that the run has ended.
const LINGER: Duration = Duration::from_secs(15);
/// For queries that are retried or optional.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// A node that has been silent for longer is about to be declared lost.
const MAX_SILENCE_MS: u64 = 2_500;
const POLL_PERIOD: Duration = Duration::from_millis(20);

/// Where a node keeps its files. All paths are absolute.
pub(crate) struct NodePaths<'a> {
    pub(crate) work_dir: &'a Path,
    pub(crate) specs_from: &'a Path,
    pub(crate) input_dir: Option<PathBuf>,
    pub(crate) logs: PathBuf,
    pub(crate) replicas: ReplicaFolders,
}

/// A running node of an allocation.
pub(crate) struct AllocationNode {
    pub(crate) launch: LaunchConfig,
    pub(crate) caller: Caller,
    pub(crate) agent: LocalAgent,
    admission: Box<Admission>,
    coordinator: Option<Coordinator>,
    replicas: ReplicaFolders,
    /// On the founder: whether it restored an earlier cluster's state, which includes the job.
    pub(crate) is_resumed: bool,
}

impl AllocationNode {
    /// Starts this node's processes. The founder must then call [`AllocationNode::assemble`].
    pub(crate) async fn start(
        launch: LaunchConfig,
        mut admission: Box<Admission>,
        paths: NodePaths<'_>,
    ) -> anyhow::Result<Self> {
        let mut replica_folders = paths.replicas;
        convoy_files::ensure_folder(&paths.logs)?;
        let (mut coordinator, mut is_resumed) = (None, false);
        if let Some(index) = coordinator_index(&admission) {
            let log = paths
                .logs
                .join(format!("coordinator-{}.log", admission.assignment.node));
            convoy_telemetry::init(&LogTarget::File(log), convoy_coordinator::LOG_FILTER)?;
            let mut settings =
                coordinator_settings(&launch, &admission.roster, index, &replica_folders)?;
            if index == 0 {
                is_resumed = founder::prepare(&mut settings, &admission.roster, &replica_folders)?;
            }
            coordinator = Some(Coordinator::start(settings).await?);
        }
        let caller = connect(&launch, &admission).await?;
        if coordinator.is_some() {
            replica_folders.lock()?;
        }
        let jobs = JobsClient::new(caller.clone());
        if admission.is_late {
            admission.assignment.node = wait_for_vacancy(&jobs, &launch, &admission).await?;
        }
        let agent = LocalAgent::start(AgentCommand {
            binary: &convoy_process::sibling_binary("convoy-agent")?,
            coordinator: caller.endpoints().current_list(),
            cluster_key: launch.key_file.as_deref(),
            slots: admission.assignment.slots,
            gpus: launch.gpus,
            work_dir: paths.work_dir,
            spec_dir: paths.specs_from,
            input_dir: paths.input_dir,
            log: paths
                .logs
                .join(format!("agent-{}.log", admission.assignment.node)),
            peers: Some(AgentPeers {
                node: &admission.assignment.node,
                address: admission.assignment.address,
                is_insecure: launch.is_insecure,
                gpus: admission.gpus.as_deref(),
                cpus_per_slot: admission.assignment.cpus_per_slot,
            }),
        })
        .context("cannot start the agent")?;
        Ok(Self {
            launch,
            caller,
            agent,
            admission,
            coordinator,
            replicas: replica_folders,
            is_resumed,
        })
    }

    pub(crate) fn roster(&self) -> &Roster {
        &self.admission.roster
    }

    /// Differs between the launches of a run.
    pub(crate) fn launch_id(&self) -> String {
        format!("{:016x}", self.roster().cluster)
    }

    pub(crate) fn node(&self) -> &NodeId {
        &self.admission.assignment.node
    }

    pub(crate) fn is_founder(&self) -> bool {
        coordinator_index(&self.admission) == Some(0)
    }

    pub(crate) fn has_coordinator(&self) -> bool {
        self.coordinator.is_some()
    }

    pub(crate) fn jobs(&self) -> JobsClient {
        JobsClient::new(self.caller.clone())
    }

    /// Saves the job's progress, which determines the founder of the next launch.
    pub(crate) fn record_step(&self, step: u64) {
        if let Some(index) = coordinator_index(&self.admission) {
            // A full disk is reported by the coordinator.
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
        let Some(index) = coordinator_index(&self.admission) else {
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

    pub(crate) async fn has_founder_left(&self) -> anyhow::Result<bool> {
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
            .any(|node| node.node_id == self.node().as_str() && node.is_drained)
    }

    /// Drains this node and returns whether the others can continue without it. The check follows
    /// the commit of the drain, so if several nodes leave at once, the last sees all their drains.
    pub(crate) async fn try_to_leave(&self, reason: &str) -> anyhow::Result<bool> {
        // Slurm signals all tasks at once, so none would remain.
        if self.launch.slurm.is_some() || self.launch.nodes.max == self.launch.nodes.min {
            return Ok(false);
        }
        self.jobs().drain_node(self.node(), Some(reason)).await?;
        let mut remaining = self.jobs().list_nodes().await?;
        remaining.retain(|node| node.lost.is_none() && node.drains.is_none());
        let status = CoordinatorsClient::new(self.caller.clone())
            .status()
            .await?;
        let coordinators = (1..).zip(&self.roster().coordinators);
        let votes = coordinators.filter(|(id, (name, _))| {
            let member = status.members.iter().find(|member| member.id == *id);
            let progress = member.and_then(|member| member.progress.as_ref());
            let is_active = *id == status.id || progress.is_some_and(|progress| progress.is_active);
            is_active && remaining.iter().any(|node| node.node_id == name.as_str())
        });
        let has_majority = 2 * votes.count() > self.roster().coordinators.len();
        Ok(has_majority && remaining.len() >= self.launch.nodes.min as usize)
    }

    /// Stops the coordinator; call after stopping the agent. With `is_cluster_shutdown`, first
    /// waits for the other nodes to leave. With `is_final`, also removes the Raft logs.
    pub(crate) async fn stop(mut self, is_cluster_shutdown: bool, is_final: bool) {
        self.admission.tasks.abort_all();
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
        if is_final {
            self.replicas.remove();
        }
    }
}

/// Connects to the coordinators. Initial nodes wait for the founder, which locks and reads the
/// earlier logs until it is up.
async fn connect(launch: &LaunchConfig, admission: &Admission) -> anyhow::Result<Caller> {
    let (coordinators, key) = (
        &admission.roster.coordinators,
        launch.access()?.key().cloned(),
    );
    let endpoints = |count| {
        let addresses = coordinators
            .iter()
            .take(count)
            .map(|(_, address)| (*address).into());
        anyhow::Ok(Endpoints::new(addresses)?.with_key(key.clone()))
    };
    let initial_endpoints = endpoints(if admission.is_late {
        coordinators.len()
    } else {
        1
    })?;
    Caller::connect(&initial_endpoints, START_TIMEOUT)
        .await
        .with_context(|| {
            let founder = coordinators.first().map(|(node, _)| node.as_str());
            format!(
                "the cluster did not start; {} may say why",
                founder.unwrap_or_default()
            )
        })?;
    Ok(Caller::new(endpoints(coordinators.len())?))
}

fn coordinator_index(admission: &Admission) -> Option<usize> {
    let mut coordinators = admission.roster.coordinators.iter();
    coordinators.position(|(node, _)| *node == admission.assignment.node && !admission.is_late)
}

/// Settings for a coordinator that joins the founder's cluster.
fn coordinator_settings(
    launch: &LaunchConfig,
    roster: &Roster,
    index: usize,
    replica_folders: &ReplicaFolders,
) -> anyhow::Result<CoordinatorSettings> {
    let id = index as u64 + 1;
    let mut settings = CoordinatorSettings::embedded(replica_folders.data_dir(roster.launch, id));
    settings.listen = roster.coordinators[index].1;
    settings.access = launch.access()?;
    settings.first_job = Some(roster.job_number);
    settings.shutdown_stops_agents = false;
    let replica = &mut settings.replica;
    (replica.id, replica.cluster, replica.start_mode) =
        (ReplicaId(id), roster.cluster, StartMode::Join);
    let peers = (1..).zip(&roster.coordinators);
    replica.peers = peers
        .map(|(id, (_, address))| (ReplicaId(id), CoordinatorAddress::from(*address)))
        .collect();
    Ok(settings)
}

/// Waits until the cluster is below its maximum node count, and returns an unused node name.
async fn wait_for_vacancy(
    jobs: &JobsClient,
    launch: &LaunchConfig,
    admission: &Admission,
) -> anyhow::Result<NodeId> {
    let mut has_notified = false;
    loop {
        let Ok(mut nodes) = jobs.list_nodes().await else {
            bail!("the run that this node came for has ended without it");
        };
        nodes.retain(|node| node.lost.is_none());
        if nodes.len() < launch.nodes.max as usize {
            let mut name = admission.assignment.node.clone();
            if nodes.iter().any(|node| node.node_id == name.as_str()) {
                // Several nodes on one host may join at once, so use the port as a unique suffix.
                name = format!("{name}-{}", admission.port.local_addr()?.port()).try_into()?;
            }
            // Undo the drain from an earlier graceful exit. For a new node this fails harmlessly.
            let _ = jobs.drain_node(&name, None).await;
            return Ok(name);
        }
        if !std::mem::replace(&mut has_notified, true) {
            eprint_line(format_args!(
                "the run has all its {} nodes: this one waits until one is lost",
                nodes.len()
            ));
        }
        sleep(QUERY_TIMEOUT).await;
    }
}

//! One node of an allocation: its agent, and perhaps a coordinator.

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

use super::launch::Launch;
use super::rendezvous::Met;
use super::replicas::Replicas;
use super::roster::Roster;
use crate::run::{AgentCommand, AgentPeers, LocalAgent};

/// For the founder to read an earlier log and start, and for the agents to attach.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long coordinators stay for other members to learn of the end.
const LINGER: Duration = Duration::from_secs(15);
/// For a question that is asked again, or whose answer is only a courtesy.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// A node that is silent for so long is about to count as lost.
const GONE_MS: u64 = 2_500;
const POLL_PERIOD: Duration = Duration::from_millis(20);

/// Where a member keeps its files. All paths are absolute.
pub(crate) struct Workplace<'a> {
    pub(crate) work_dir: &'a Path,
    pub(crate) specs_from: &'a Path,
    pub(crate) input_dir: Option<PathBuf>,
    pub(crate) logs: PathBuf,
    pub(crate) replicas: Replicas,
}

/// A node whose processes run.
pub(crate) struct Member {
    pub(crate) launch: Launch,
    pub(crate) caller: Caller,
    pub(crate) agent: LocalAgent,
    met: Box<Met>,
    coordinator: Option<Coordinator>,
    replicas: Replicas,
    /// Of the founder: whether its state is that of an earlier cluster, with the job in it.
    pub(crate) is_continued: bool,
}

impl Member {
    /// The founder then calls [`Member::assemble`].
    pub(crate) async fn start(
        launch: Launch,
        mut met: Box<Met>,
        place: Workplace<'_>,
    ) -> anyhow::Result<Self> {
        let mut replicas = place.replicas;
        convoy_files::ensure_folder(&place.logs)?;
        let (mut coordinator, mut is_continued) = (None, false);
        if let Some(index) = coordinator_index(&met) {
            let log = place
                .logs
                .join(format!("coordinator-{}.log", met.seat.node));
            convoy_telemetry::init(&LogTarget::File(log), convoy_coordinator::LOG_FILTER)?;
            let mut settings = settings(&launch, &met.roster, index, &replicas)?;
            if index == 0 {
                is_continued = founder::prepare(&mut settings, &met.roster, &replicas)?;
            }
            coordinator = Some(Coordinator::start(settings).await?);
        }
        let caller = connect(&launch, &met).await?;
        if coordinator.is_some() {
            replicas.lock()?;
        }
        let jobs = JobsClient::new(caller.clone());
        if met.is_late {
            met.seat.node = wait_for_room(&jobs, &launch, &met).await?;
        }
        let agent = LocalAgent::start(AgentCommand {
            binary: &convoy_process::sibling_binary("convoy-agent")?,
            coordinator: caller.endpoints().current_list(),
            cluster_key: launch.key_file.as_deref(),
            slots: met.seat.slots,
            gpus: launch.gpus,
            work_dir: place.work_dir,
            specs_from: place.specs_from,
            input_dir: place.input_dir,
            log: place.logs.join(format!("agent-{}.log", met.seat.node)),
            peers: Some(AgentPeers {
                node: &met.seat.node,
                address: met.seat.address,
                is_insecure: launch.is_insecure,
                gpus: met.gpus.as_deref(),
                cpus_per_slot: met.seat.cpus_per_slot,
            }),
        })
        .context("cannot start the agent")?;
        Ok(Self {
            launch,
            caller,
            agent,
            met,
            coordinator,
            replicas,
            is_continued,
        })
    }

    pub(crate) fn roster(&self) -> &Roster {
        &self.met.roster
    }

    /// Differs between the launches of a run.
    pub(crate) fn launch_id(&self) -> String {
        format!("{:016x}", self.roster().cluster)
    }

    pub(crate) fn node(&self) -> &NodeId {
        &self.met.seat.node
    }

    pub(crate) fn is_founder(&self) -> bool {
        coordinator_index(&self.met) == Some(0)
    }

    pub(crate) fn has_coordinator(&self) -> bool {
        self.coordinator.is_some()
    }

    pub(crate) fn jobs(&self) -> JobsClient {
        JobsClient::new(self.caller.clone())
    }

    /// For the choice of the next founder.
    pub(crate) fn note_step(&self, step: u64) {
        if let Some(index) = coordinator_index(&self.met) {
            // A full disk is reported by the coordinator.
            let _ = self
                .replicas
                .note_step(self.roster().launch, index as u64 + 1, step);
        }
    }

    /// None if the coordinators don't say at once.
    async fn nodes(&self) -> Option<Vec<v1::NodeView>> {
        timeout(QUERY_TIMEOUT, self.jobs().list_nodes())
            .await
            .ok()?
            .ok()
    }

    /// Whether it has a coordinator, and all members with an earlier one are lost.
    pub(crate) async fn is_first_left(&self) -> bool {
        let Some(index) = coordinator_index(&self.met) else {
            return false;
        };
        let Some(nodes) = self.nodes().await else {
            return false;
        };
        let is_lost = |name: &NodeId| {
            nodes.iter().any(|node| {
                node.node_id == name.as_str()
                    && (node.lost.is_some() || node.silent_ms > Some(GONE_MS))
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

    /// Whether no job needs this node any more, after [`Member::try_to_leave`].
    pub(crate) async fn is_drained(&self) -> bool {
        let nodes = self.nodes().await.unwrap_or_default();
        nodes
            .iter()
            .any(|node| node.node_id == self.node().as_str() && node.is_drained)
    }

    /// Drains this node, and returns whether the others can go on without it. Each looks only
    /// after its own drain is committed, so of several that leave at once, the last sees them all.
    pub(crate) async fn try_to_leave(&self, reason: &str) -> anyhow::Result<bool> {
        // Slurm signals all tasks.
        if self.launch.slurm.is_some() || self.launch.nodes.max == self.launch.nodes.min {
            return Ok(false);
        }
        self.jobs().drain_node(self.node(), Some(reason)).await?;
        let mut staying = self.jobs().list_nodes().await?;
        staying.retain(|node| node.lost.is_none() && node.drains.is_none());
        let status = CoordinatorsClient::new(self.caller.clone())
            .status()
            .await?;
        let coordinators = (1..).zip(&self.roster().coordinators);
        let votes = coordinators.filter(|(id, (name, _))| {
            let member = status.members.iter().find(|member| member.id == *id);
            let progress = member.and_then(|member| member.progress.as_ref());
            let is_active = *id == status.id || progress.is_some_and(|progress| progress.is_active);
            is_active && staying.iter().any(|node| node.node_id == name.as_str())
        });
        let has_majority = 2 * votes.count() > self.roster().coordinators.len();
        Ok(has_majority && staying.len() >= self.launch.nodes.min as usize)
    }

    /// Ends the coordinator, after the agent was stopped. With `ends_for_all` it first serves the
    /// other members until they have left, and with `is_final` it removes the logs.
    pub(crate) async fn stop(mut self, ends_for_all: bool, is_final: bool) {
        self.met.tasks.abort_all();
        if self.coordinator.is_some() && ends_for_all {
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
        if ends_for_all {
            self.launch.clean_up();
        }
        match self.coordinator {
            Some(coordinator) if ends_for_all => coordinator.shutdown_with_cluster().await,
            Some(coordinator) => coordinator.shutdown().await,
            None => {}
        }
        if is_final {
            self.replicas.remove();
        }
    }
}

/// Members of the start wait for the founder, which until then reads and locks the earlier logs.
async fn connect(launch: &Launch, met: &Met) -> anyhow::Result<Caller> {
    let (coordinators, key) = (&met.roster.coordinators, launch.access()?.key().cloned());
    let endpoints = |count| {
        let addresses = coordinators
            .iter()
            .take(count)
            .map(|(_, address)| (*address).into());
        anyhow::Ok(Endpoints::new(addresses)?.with_key(key.clone()))
    };
    let awaited = endpoints(if met.is_late { coordinators.len() } else { 1 })?;
    Caller::connect(&awaited, START_TIMEOUT)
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

fn coordinator_index(met: &Met) -> Option<usize> {
    let mut coordinators = met.roster.coordinators.iter();
    coordinators.position(|(node, _)| *node == met.seat.node && !met.is_late)
}

/// Those of a coordinator that joins the founder.
fn settings(
    launch: &Launch,
    roster: &Roster,
    index: usize,
    replicas: &Replicas,
) -> anyhow::Result<CoordinatorSettings> {
    let id = index as u64 + 1;
    let mut settings = CoordinatorSettings::embedded(replicas.data_dir(roster.launch, id));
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

/// Waits until the cluster has fewer nodes than it may have, and returns a name that is free.
async fn wait_for_room(jobs: &JobsClient, launch: &Launch, met: &Met) -> anyhow::Result<NodeId> {
    let mut has_said = false;
    loop {
        let Ok(mut nodes) = jobs.list_nodes().await else {
            bail!("the run that this node came for has ended without it");
        };
        nodes.retain(|node| node.lost.is_none());
        if nodes.len() < launch.nodes.max as usize {
            let mut name = met.seat.node.clone();
            if nodes.iter().any(|node| node.node_id == name.as_str()) {
                // Several nodes of one host may come at once.
                name = format!("{name}-{}", met.port.local_addr()?.port()).try_into()?;
            }
            // It may have left in order before; a new one is unknown, and refused.
            let _ = jobs.drain_node(&name, None).await;
            return Ok(name);
        }
        if !std::mem::replace(&mut has_said, true) {
            eprint_line(format_args!(
                "the run has all its {} nodes: this one waits until one is lost",
                nodes.len()
            ));
        }
        sleep(QUERY_TIMEOUT).await;
    }
}

//! Starts the processes of a node: its coordinator, if it has one, and then its agent. The
//! *founder* is the node whose coordinator creates the cluster.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::process::Command;

use anyhow::{Context, bail};
use convoy_access::Access;
use convoy_cleanup::names::AGENT_LOG;
use convoy_client::{Caller, CoordinatorAddress, Endpoints, JobsClient};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::NodeId;
use convoy_common::spec::CheckpointSpec;
use convoy_common::timeline::PAUSE_EPOCH_VARIABLE;
use convoy_coordinator::{Coordinator, CoordinatorSettings, ReplicaId, StartMode};
use convoy_output::eprint_line;
use convoy_telemetry::LogTarget;
use tokio::time::sleep;

use super::{AllocationNode, NodePaths, QUERY_TIMEOUT, START_TIMEOUT, founder};
use crate::allocation::agent::LocalAgent;
use crate::allocation::gpus::VISIBLE_GPUS;
use crate::allocation::launch_config::LaunchConfig;
use crate::allocation::rendezvous::Admission;

/// How long coordinators on other hosts may be unreachable, e.g. while a shared disk stalls.
const COORDINATOR_TIMEOUT_MS: &str = "60000";

impl AllocationNode {
    /// Starts this node's processes. The founder must then call [`AllocationNode::assemble`].
    pub async fn start(
        launch: LaunchConfig,
        admission: Box<Admission>,
        paths: NodePaths<'_>,
    ) -> anyhow::Result<Self> {
        Self::start_with(launch, admission, paths, async |_| Ok(())).await
    }

    /// Like [`Self::start`], and calls `before_agent` once a coordinator answers. After an error,
    /// this node's coordinator has stopped.
    pub(crate) async fn start_with(
        launch: LaunchConfig,
        mut admission: Box<Admission>,
        mut paths: NodePaths<'_>,
        before_agent: impl AsyncFnOnce(&JobsClient) -> anyhow::Result<()>,
    ) -> anyhow::Result<Self> {
        let (mut coordinator, mut is_resumed) = (None, false);
        if let Some(index) = admission.coordinator_index() {
            let mut settings = coordinator_settings(&launch, &admission, index, &paths)?;
            if admission.is_founder() && !admission.is_local() {
                is_resumed = founder::prepare(&mut settings, &admission.roster, &paths.replicas)?;
            }
            let started = coordinator.insert(Coordinator::start(settings).await?);
            if admission.is_local() {
                // Only now is the port known, if the system chose it.
                admission.roster.coordinators[index].1 = connect_address(started.address());
            }
        }
        // These steps are one block, so that any of their errors stops the coordinator below.
        let connect_and_start_agent = async {
            let caller = connect(&launch, &admission).await?;
            let coordinators = caller.endpoints().current_list();
            // The coordinator of a local run locks the folder itself.
            if coordinator.is_some() && !admission.is_local() {
                paths.replicas.lock()?;
            }
            let jobs = JobsClient::new(caller.clone());
            if admission.is_late {
                admission.assignment.node = wait_for_vacancy(&jobs, &launch, &admission).await?;
            }
            before_agent(&jobs).await?;
            convoy_files::ensure_folder(&paths.logs)?;
            let agent = start_agent(&launch, &admission, &paths, &coordinators);
            anyhow::Ok((caller, agent.context("cannot start the agent")?))
        };
        let result = connect_and_start_agent.await;
        if result.is_err()
            && let Some(coordinator) = coordinator.take()
        {
            coordinator.shutdown().await;
        }
        let (caller, agent) = result?;
        Ok(Self {
            launch,
            caller,
            agent,
            admission,
            coordinator,
            replicas: paths.replicas,
            is_resumed,
            published: None,
        })
    }
}

/// The settings for this node's coordinator. In a local run (one node, no rendezvous), it reopens
/// its earlier Raft log, if there is one. Otherwise it joins the founder's new cluster, and logs to
/// a file of its own.
fn coordinator_settings(
    launch: &LaunchConfig,
    admission: &Admission,
    index: usize,
    paths: &NodePaths<'_>,
) -> anyhow::Result<CoordinatorSettings> {
    let (roster, id) = (&admission.roster, index as u64 + 1);
    let (node, listen) = &roster.coordinators[index];
    let mut settings = CoordinatorSettings::embedded(paths.replicas.data_dir(roster.launch, id));
    settings.listen = *listen;
    settings.access = access(launch, admission)?;
    settings.first_job = Some(roster.job_number);
    let replica = &mut settings.replica;
    if admission.is_local() {
        if replica.data_dir.is_dir() {
            replica.start_mode = StartMode::Open;
        }
        return Ok(settings);
    }
    (replica.id, replica.cluster, replica.start_mode) =
        (ReplicaId(id), roster.cluster, StartMode::Join);
    let peers = (1..).zip(&roster.coordinators);
    replica.peers = peers
        .map(|(id, (_, address))| (ReplicaId(id), CoordinatorAddress::from(*address)))
        .collect();
    settings.shutdown_stops_agents = false;
    convoy_files::ensure_folder(&paths.logs)?;
    let log = paths.logs.join(format!("coordinator-{node}.log"));
    convoy_telemetry::init(&LogTarget::File(log), convoy_coordinator::LOG_FILTER)?;
    Ok(settings)
}

/// The credentials of this node's coordinator, and of this process's own calls.
fn access(launch: &LaunchConfig, admission: &Admission) -> anyhow::Result<Access> {
    let access = launch.access()?;
    let Some((authority, key)) = admission.roster.authority.as_ref().zip(access.key()) else {
        return Ok(access);
    };
    let identity = authority.identity(&admission.assignment.address.to_string())?;
    Ok(Access::Allocation(identity, key.clone()))
}

/// Replaces a wildcard listen address with loopback.
fn connect_address(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(match address {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    address
}

/// Connects to the coordinators. A node that joins late may use any of them. The others wait for
/// the founder, because it locks and reads the earlier logs until it is up.
async fn connect(launch: &LaunchConfig, admission: &Admission) -> anyhow::Result<Caller> {
    let (coordinators, access) = (&admission.roster.coordinators, access(launch, admission)?);
    let endpoints = |coordinators: &[(NodeId, SocketAddr)]| {
        let addresses = coordinators.iter().map(|(_, address)| (*address).into());
        anyhow::Ok(Endpoints::new(addresses)?.with_credentials(access.credentials()))
    };
    let founder = coordinators
        .first()
        .ok_or_else(|| Diagnostic::bug("the run has no coordinator"))?;
    let awaited = match admission.is_late {
        true => endpoints(coordinators)?,
        false => endpoints(&coordinators[..1])?,
    };
    // This only waits for an answer. The returned caller knows all coordinators.
    Caller::connect(&awaited, START_TIMEOUT)
        .await
        .map_err(|error| {
            Diagnostic::error(Code::ALLOCATION, "the cluster did not start")
                .cause(error.diagnostic().summary())
                .hint(format!("see the output on node {} for details", founder.0))
        })?;
    Ok(Caller::new(endpoints(coordinators)?))
}

/// The variables with this launch's settings, which the workers inherit from the agent.
fn worker_settings(paths: &NodePaths<'_>) -> [(&'static str, String); 2] {
    let minutes = paths.checkpoint_minutes.map(|minutes| minutes.to_string());
    let minutes = minutes.unwrap_or_default();
    let pause_epoch = paths.pause_epoch.map(|epoch| epoch.to_string());
    [
        (CheckpointSpec::MINUTES_VARIABLE, minutes),
        (PAUSE_EPOCH_VARIABLE, pause_epoch.unwrap_or_default()),
    ]
}

fn start_agent(
    launch: &LaunchConfig,
    admission: &Admission,
    paths: &NodePaths<'_>,
    coordinators: &str,
) -> anyhow::Result<LocalAgent> {
    let (assignment, node) = (&admission.assignment, admission.assignment.node.as_str());
    let mut command = Command::new(convoy_process::sibling_binary("convoy-agent")?);
    command
        .args(["--coordinator", coordinators, "--node-id", node])
        .args(["--slots", &assignment.slots.to_string(), "--work-dir"])
        .arg(paths.work_dir)
        .arg("--specs-from")
        .arg(paths.specs_from)
        // The run drains the node before it stops the agent.
        .args(["--drain-s", "0"])
        // Skip the agent's test worker: a failing job gives the clearer error.
        .arg("--untried")
        .args(launch.gpus.then_some("--gpus"))
        .args(launch.shares_gpus.then_some("--share-gpus"));
    convoy_cli::shared_locks::pass_to(&mut command);
    if let Some(folder) = &paths.input_dir {
        command.env("CONVOY_CACHE", folder);
    }
    command.envs(worker_settings(paths));
    if let Some(file) = paths.network_file {
        command.arg("--network-file").arg(file);
    }
    if let Some(python) = paths.python {
        command.arg("--python").arg(python);
    }
    if let Some(name) = paths.environment {
        command.args(["--environment", name]);
    }
    if let Some(key) = &launch.key_file {
        command.arg("--cluster-key").arg(key);
    }
    if launch.access()?.is_owner_only() {
        command.arg("--owner-only");
    }
    if admission.is_local() {
        return LocalAgent::start(command, paths.logs.join(AGENT_LOG), None);
    }
    command
        .args(["--advertised-host", &assignment.address.to_string()])
        .args(["--coordinator-timeout-ms", COORDINATOR_TIMEOUT_MS])
        .args(launch.is_insecure.then_some("--insecure"))
        .envs(admission.gpus.as_ref().map(|gpus| (VISIBLE_GPUS, gpus)));
    // Other nodes use the node list to tell which coordinators are lost. So a node with a
    // coordinator must stay in that list, and is never marked as ephemeral.
    if launch.is_ephemeral && admission.coordinator_index().is_none() {
        command.arg("--ephemeral");
    }
    if let Some(cpus) = assignment.cpus_per_slot {
        command.env(convoy_process::SLOT_CPUS_VARIABLE, cpus.to_string());
    }
    let mut credentials = None;
    if let Some(authority) = &admission.roster.authority {
        let folder = authority.certify_node(&assignment.node, paths.work_dir)?;
        command
            .args(["--in-allocation", "--credentials"])
            .arg(folder.path());
        credentials = Some(folder);
    }
    LocalAgent::start(
        command,
        paths.logs.join(format!("agent-{node}.log")),
        credentials,
    )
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
            bail!("the run on the other nodes ended before this node could join it");
        };
        nodes.retain(|node| node.lost.is_none());
        if nodes.len() < launch.nodes.max as usize {
            let mut name = admission.assignment.node.clone();
            if let Some(port) = &admission.reserved_port
                && nodes.iter().any(|node| node.node_id == name.as_str())
            {
                // Several nodes on one host may join at once, so use the port as a unique suffix.
                name = format!("{name}-{}", port.local_addr()?.port()).try_into()?;
            }
            // Undo the drain from an earlier graceful exit. For a new node this fails harmlessly.
            let _ = jobs.drain_node(&name, None).await;
            return Ok(name);
        }
        if !has_notified {
            has_notified = true;
            eprint_line(format_args!(
                "the job already has its maximum number of nodes ({}); this node will join if \
                 another is lost",
                nodes.len()
            ));
        }
        sleep(QUERY_TIMEOUT).await;
    }
}

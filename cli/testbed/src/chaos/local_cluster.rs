//! The cluster that `convoy chaos` starts on this machine. Killed agents and coordinators are
//! restarted, as by an init system.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use convoy_common::ids::{JobId, NodeId};
use convoy_output::eprint_line;
use convoy_stores::mock::MockBucket;
use convoy_toml_files::scenario::{Action, ClusterSize, Scenario};
use tokio::time::{Instant, interval};

use super::arguments::ChaosArguments;
use super::network::Network;
use super::targeting::Subject;
use crate::agents::Node;
use crate::certificates::Security;
use crate::child_process::ChildProcess;
use crate::coordinators::LocalCoordinators;
use crate::disk::SmallDisk;
use crate::scratch_folder::ScratchFolder;

/// Long enough for other processes to take over, as with a real service restart.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// How often to check for exited processes while a request is in flight.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A subfolder of the cluster's folder.
const CHECKPOINTS: &str = "checkpoints";
/// Disk size for `fill_disk`: holds a few small checkpoints and is quick to fill.
const DISK_MIB: u32 = 128;

/// Coordinators and agents with fault injection enabled.
pub(super) struct LocalCluster {
    // Declared first so that agents, and with them their workers, are dropped first.
    agents: BTreeMap<String, ChildProcess>,
    pub(super) coordinators: LocalCoordinators,
    /// Present if the synthetic job needs a bucket.
    pub(super) bucket: Option<MockBucket>,
    /// Must be dropped before `folder`, in which it is mounted.
    disk: Option<SmallDisk>,
    network: Network,
    folder: ScratchFolder,
    slots: u32,
    /// Whether workers compute on GPUs.
    gpus: bool,
    /// Whether there is more than one node, counting those that the scenario adds later.
    has_several_nodes: bool,
    /// When each exited process is due to restart.
    restarts: BTreeMap<ProcessId, Instant>,
    /// Processes that the scenario is killing.
    expected_exits: BTreeSet<ProcessId>,
    /// Descriptions of unexpected exits.
    crashes: Vec<String>,
}

/// An agent by node name, or a coordinator by index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ProcessId {
    Agent(String),
    Coordinator(usize),
}

impl LocalCluster {
    /// Starts the cluster in a new folder under `data_dir` and waits for a leader. If the scenario
    /// fills a disk, checkpoints go on a small separate one.
    pub(super) async fn start(
        arguments: &ChaosArguments,
        scenario: &Scenario,
        size: ClusterSize,
    ) -> anyhow::Result<Self> {
        let folder = ScratchFolder::create(&arguments.data_dir, "chaos")?;
        let mut disk = None;
        if scenario.fills_disk() {
            let mount_point = folder.path().join(CHECKPOINTS);
            disk = Some(SmallDisk::mount(&mount_point, DISK_MIB).await?);
        }
        let network = Network::new(scenario, folder.path(), size.nodes).await;
        let coordinators = LocalCoordinators::start(
            network.hosts.hub(),
            folder.path(),
            size.coordinators as usize,
            Security::Plaintext,
            // Resize quickly, because scenarios last only seconds.
            "allow_chaos = true\ntimings.resize_ms = 1000\n",
        );
        let needs_bucket = scenario.has_action(Action::BucketOutage) && scenario.job.spec.is_none();
        let mut cluster = Self {
            agents: BTreeMap::new(),
            coordinators: coordinators.await?,
            bucket: needs_bucket.then(MockBucket::start),
            disk,
            network,
            folder,
            slots: size.slots,
            gpus: arguments.gpus,
            has_several_nodes: size.nodes > 1 || scenario.has_action(Action::Add),
            restarts: BTreeMap::new(),
            expected_exits: BTreeSet::new(),
            crashes: Vec::new(),
        };
        for _ in 0..size.nodes {
            cluster.add_node()?;
        }
        Ok(cluster)
    }

    /// Contains all of the cluster's files.
    pub(super) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Where jobs save checkpoints. If disks get replaced, the path is relative, so that each node
    /// keeps checkpoints in its own folder. Otherwise all nodes share one.
    pub(super) fn checkpoints(&self, scenario: &Scenario) -> PathBuf {
        match scenario.replaces_disks() {
            true => PathBuf::from(CHECKPOINTS),
            false => self.folder().join(CHECKPOINTS),
        }
    }

    /// Keeps the cluster's folder after it is dropped.
    pub(super) fn keep_files(&mut self) {
        self.folder.keep();
    }

    /// The job's log folder on each node.
    pub(super) fn log_folders(&self, job: &JobId) -> impl Iterator<Item = PathBuf> {
        let nodes = self.agents.keys();
        nodes.map(|node| self.folder().join(node).join(job.as_str()).join("logs"))
    }

    /// Starts another node and returns its name.
    pub(super) fn add_node(&mut self) -> anyhow::Result<String> {
        let name = format!("node-{}", self.agents.len() + 1);
        let agent = self.start_agent(&name)?;
        self.agents.insert(name.clone(), agent);
        Ok(name)
    }

    fn start_agent(&self, name: &str) -> anyhow::Result<ChildProcess> {
        let mut host = self.network.hosts.node(node_index(name)).clone();
        if let Some(disk) = &self.disk {
            host = host.with_disk(disk);
        }
        let node = Node {
            name,
            slots: self.slots,
            gpus: self.gpus,
            shares_gpus: self.has_several_nodes,
            host: &host,
            folder: self.folder.path(),
        };
        node.start(&self.coordinators, &["--allow-chaos"])
    }

    /// Kills a node's agent and deletes its folder; [`Self::supervise`] restarts the agent.
    pub(super) fn wipe_disk(&mut self, node: &NodeId) -> anyhow::Result<()> {
        // Build the path to delete only from names that this process chose.
        let started = self.agents.get_key_value(node.as_str());
        let (name, agent) =
            started.with_context(|| format!("node {node} was not started by this scenario"))?;
        self.expected_exits.insert(ProcessId::Agent(name.clone()));
        agent.kill()?;
        let folder = self.folder().join(name);
        std::fs::remove_dir_all(&folder)
            .with_context(|| format!("can't remove {}", folder.display()))
    }

    /// Whether the process of the node's agent exists.
    pub(super) fn is_running(&self, node: &NodeId) -> bool {
        let agent = self.agents.get(node.as_str());
        agent.is_some_and(|agent| agent.check().is_ok())
    }

    /// Nodes whose links this process can cut.
    pub(super) fn partitionable(&self) -> Vec<NodeId> {
        let names = self.agents.keys().cloned();
        let partitionable = names.filter(|name| node_index(name) < self.network.hosts.link_count());
        partitionable
            .filter_map(|name| name.try_into().ok())
            .collect()
    }

    /// Blocks all traffic to and from `node` for `duration`.
    pub(super) fn cut(&mut self, node: &NodeId, duration: Duration) -> anyhow::Result<()> {
        self.network.cut(node_index(node.as_str()), duration)
    }

    /// Ends the partition of `node` early, or all partitions if `None`.
    pub(super) fn heal(&mut self, node: Option<&NodeId>) -> anyhow::Result<()> {
        let target = node.map(|node| node_index(node.as_str()));
        self.network
            .heal(|index, _| target.is_none_or(|target| target == index))
    }

    /// Marks a process as about to be killed, so its exit does not count as a crash.
    pub(super) fn expect_exit(&mut self, subject: &Subject) {
        self.expected_exits.extend(ProcessId::from_subject(subject));
    }

    pub(super) fn cancel_expected_exit(&mut self, subject: &Subject) {
        if let Some(process) = ProcessId::from_subject(subject) {
            self.expected_exits.remove(&process);
        }
    }

    /// Describes each exit of an agent or coordinator that the scenario did not cause.
    pub(super) fn crashes(&self) -> &[String] {
        &self.crashes
    }

    /// Records crashes, restarts exited processes after `RESTART_DELAY`, and heals expired
    /// partitions.
    pub(super) fn supervise(&mut self) -> anyhow::Result<()> {
        self.network.heal_due()?;
        let agents = self.agents.iter().filter_map(|(name, agent)| {
            let error = agent.check().err()?;
            Some((ProcessId::Agent(name.clone()), error))
        });
        let coordinators = self.coordinators.exited().into_iter();
        let coordinators =
            coordinators.map(|(index, error)| (ProcessId::Coordinator(index), error));
        let exited: Vec<_> = agents.chain(coordinators).collect();
        let now = Instant::now();
        for (process, error) in exited {
            // An exited process is seen on every call until it restarts, but is judged only the
            // first time.
            let has_just_exited = !self.restarts.contains_key(&process);
            if has_just_exited && !self.expected_exits.remove(&process) {
                eprint_line(format_args!("{error}"));
                self.crashes.push(error.to_string());
            }
            let due = *self
                .restarts
                .entry(process.clone())
                .or_insert(now + RESTART_DELAY);
            if now < due {
                continue;
            }
            self.restarts.remove(&process);
            match &process {
                ProcessId::Agent(name) => {
                    eprint_line(format_args!("restarting the agent of {name}"));
                    let agent = self.start_agent(name)?;
                    self.agents.insert(name.clone(), agent);
                }
                ProcessId::Coordinator(index) => {
                    eprint_line(format_args!("restarting coordinator {}", index + 1));
                    self.coordinators.respawn(*index)?;
                }
            }
        }
        Ok(())
    }
}

/// Maps `node-1` to 0, `node-2` to 1, and so on. A name without a number gets an index that no node
/// has.
fn node_index(node: &str) -> usize {
    let number = node
        .rsplit('-')
        .next()
        .and_then(|number| number.parse().ok());
    number.unwrap_or(usize::MAX).saturating_sub(1)
}

impl ProcessId {
    /// `None` for a worker, which its agent supervises.
    fn from_subject(subject: &Subject) -> Option<Self> {
        match subject {
            Subject::Node(name) => Some(Self::Agent(name.clone())),
            Subject::Coordinator(id) => {
                let index = usize::try_from(*id).ok()?.checked_sub(1)?;
                Some(Self::Coordinator(index))
            }
            Subject::Worker(_) => None,
        }
    }
}

/// Awaits `request` while restarting killed processes, one of which may have to serve it.
pub(super) async fn while_supervising<T>(
    local: &mut Option<LocalCluster>,
    request: impl Future<Output = T>,
) -> anyhow::Result<T> {
    let mut request = pin!(request);
    let mut ticks = interval(POLL_INTERVAL);
    loop {
        tokio::select! {
            response = &mut request => return Ok(response),
            _ = ticks.tick() => {
                if let Some(local) = local {
                    local.supervise()?;
                }
            }
        }
    }
}

//! The cluster that a scenario has to itself, on this machine. What is killed in it starts again, as an init system would have it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use convoy_common::ids::{JobId, NodeId};
use convoy_common::scenario::{Action, ClusterSize, Scenario};
use convoy_output::eprint_line;
use convoy_process::Spawner;
use tokio::time::{Instant, interval};

use super::arguments::ChaosArguments;
use super::network::Network;
use super::orders::Subject;
use crate::agents::Node;
use crate::certificates::Security;
use crate::coordinators::Coordinators;
use crate::disk::SmallDisk;
use crate::member::Member;
use crate::workplace::Folder;

/// From a process's end to its next start: long enough that others take over, as on a machine that boots a service anew.
const RESTART_AFTER: Duration = Duration::from_secs(1);

/// Between two looks at what has ended, where somebody waits for an answer.
const LOOK: Duration = Duration::from_millis(50);

/// Below the cluster's folder.
const CHECKPOINTS: &str = "checkpoints";
/// A disk that is to be full: a few checkpoints of a small network, and little to fill.
const DISK_MIB: u32 = 128;

/// Coordinators and agents that obey chaos.
pub(super) struct OwnCluster {
    // Workers end with their agents, and agents first.
    agents: BTreeMap<String, Member>,
    pub(super) coordinators: Coordinators,
    /// Before the folder in which it is mounted.
    disk: Option<SmallDisk>,
    network: Network,
    folder: Folder,
    spawner: Spawner,
    slots: u32,
    /// Whether workers compute on GPUs.
    gpus: bool,
    /// Whether it ever has more than one node.
    has_several_nodes: bool,
    /// When those that have ended start again.
    restarts: BTreeMap<Ended, Instant>,
    /// Those that the scenario kills.
    expected: BTreeSet<Ended>,
    /// How others ended, of which nobody asked it.
    crashes: Vec<String>,
}

/// A process that has ended.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Ended {
    Agent(String),
    Coordinator(usize),
}

impl OwnCluster {
    /// Starts it with all its files in a folder below `data_dir`; returns when a coordinator leads. Where a disk is to be full, checkpoints
    /// have a small one of their own.
    pub(super) async fn start(
        arguments: &ChaosArguments,
        scenario: &Scenario,
        size: ClusterSize,
    ) -> anyhow::Result<Self> {
        let spawner = Spawner::start()?;
        let folder = Folder::create(&arguments.data_dir, "chaos")?;
        let mut disk = None;
        if scenario.fills_disk() {
            let place = folder.path().join(CHECKPOINTS);
            disk = Some(SmallDisk::mount(&spawner, &place, DISK_MIB).await?);
        }
        let network = Network::of(scenario, &spawner, folder.path(), size.nodes).await;
        let coordinators = Coordinators::start(
            &spawner,
            network.center(),
            folder.path(),
            size.coordinators as usize,
            Security::Plaintext,
            // Scenarios last seconds.
            "allow_chaos = true\ntimings.resize_ms = 1000\n",
        );
        let mut cluster = Self {
            agents: BTreeMap::new(),
            coordinators: coordinators.await?,
            disk,
            network,
            folder,
            spawner,
            slots: size.slots,
            gpus: arguments.gpus,
            has_several_nodes: size.nodes > 1
                || scenario.faults().any(|fault| fault.action == Action::Add),
            restarts: BTreeMap::new(),
            expected: BTreeSet::new(),
            crashes: Vec::new(),
        };
        for _ in 0..size.nodes {
            cluster.add_node()?;
        }
        Ok(cluster)
    }

    /// Holds everything of the cluster.
    pub(super) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Where jobs save their checkpoints. A relative path lies in the folder of each node.
    pub(super) fn checkpoints(&self, scenario: &Scenario) -> PathBuf {
        match scenario.replaces_disks() {
            true => PathBuf::from(CHECKPOINTS),
            false => self.folder().join(CHECKPOINTS),
        }
    }

    /// Its files stay when it ends.
    pub(super) fn keep_files(&mut self) {
        self.folder.keep();
    }

    /// Where a job's workers log, on each node.
    pub(super) fn logs(&self, job: &JobId) -> impl Iterator<Item = PathBuf> {
        let nodes = self.agents.keys();
        nodes.map(|node| self.folder().join(node).join(job.as_str()).join("logs"))
    }

    /// Starts another node; its name.
    pub(super) fn add_node(&mut self) -> anyhow::Result<String> {
        let name = format!("node-{}", self.agents.len() + 1);
        let agent = self.start_agent(&name)?;
        self.agents.insert(name.clone(), agent);
        Ok(name)
    }

    fn start_agent(&self, name: &str) -> anyhow::Result<Member> {
        let mut host = self.network.node(place_of(name)).clone();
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
        node.start(&self.spawner, &self.coordinators, &["--allow-chaos"])
    }

    /// Kills the agent of a node and deletes its folder; [`Self::tend`] starts it again.
    pub(super) fn empty_disk(&mut self, node: &NodeId) -> anyhow::Result<()> {
        // The path is made only of names that this process chose.
        let started = self.agents.get_key_value(node.as_str());
        let (name, agent) =
            started.with_context(|| format!("node {node} was not started by this scenario"))?;
        self.expected.insert(Ended::Agent(name.clone()));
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

    /// Nodes whose links can be cut here.
    pub(super) fn linked(&self) -> Vec<NodeId> {
        let names = self.agents.keys().cloned();
        let linked = names.filter(|name| self.network.has_link(place_of(name)));
        linked.filter_map(|name| name.try_into().ok()).collect()
    }

    /// From now on nothing reaches the node or leaves it, for so long.
    pub(super) fn cut(&mut self, node: &NodeId, time: Duration) -> anyhow::Result<()> {
        self.network.cut(place_of(node.as_str()), time)
    }

    /// Ends that before its time, for one node or for all.
    pub(super) fn heal(&mut self, node: Option<&NodeId>) -> anyhow::Result<()> {
        let meant = node.map(|node| place_of(node.as_str()));
        self.network
            .heal(|place, _| meant.is_none_or(|meant| meant == place))
    }

    /// Its process is about to be killed.
    pub(super) fn expect_end(&mut self, killed: &Subject) {
        self.expected.extend(Ended::of(killed));
    }

    /// It was not killed after all.
    pub(super) fn expect_no_end(&mut self, spared: &Subject) {
        if let Some(spared) = Ended::of(spared) {
            self.expected.remove(&spared);
        }
    }

    /// Agents and coordinators that ended although the scenario did not kill them, each with how.
    pub(super) fn crashes(&self) -> &[String] {
        &self.crashes
    }

    /// Starts again what has ended a moment ago, and ends cuts whose time is over.
    pub(super) fn tend(&mut self) -> anyhow::Result<()> {
        self.network.heal_due()?;
        let agents = self.agents.iter().filter_map(|(name, agent)| {
            let error = agent.check().err()?;
            Some((Ended::Agent(name.clone()), error))
        });
        let coordinators = self.coordinators.ended().into_iter();
        let coordinators = coordinators.map(|(place, error)| (Ended::Coordinator(place), error));
        let ended: Vec<_> = agents.chain(coordinators).collect();
        let now = Instant::now();
        for (ended, error) in ended {
            let is_new = !self.restarts.contains_key(&ended);
            if is_new && !self.expected.remove(&ended) {
                eprint_line(format_args!("{error}"));
                self.crashes.push(error.to_string());
            }
            let due = *self
                .restarts
                .entry(ended.clone())
                .or_insert(now + RESTART_AFTER);
            if now < due {
                continue;
            }
            self.restarts.remove(&ended);
            match &ended {
                Ended::Agent(name) => {
                    eprint_line(format_args!("the agent of {name} is started again"));
                    let agent = self.start_agent(name)?;
                    self.agents.insert(name.clone(), agent);
                }
                Ended::Coordinator(place) => {
                    eprint_line(format_args!("coordinator {} is started again", place + 1));
                    self.coordinators.start_again(&self.spawner, *place)?;
                }
            }
        }
        Ok(())
    }
}

/// From 0, in the order in which nodes are started and named.
fn place_of(node: &str) -> usize {
    let number = node
        .rsplit('-')
        .next()
        .and_then(|number| number.parse().ok());
    number.unwrap_or(usize::MAX).saturating_sub(1)
}

impl Ended {
    /// None of a worker: its agent looks after it.
    fn of(subject: &Subject) -> Option<Self> {
        match subject {
            Subject::Node(name) => Some(Self::Agent(name.clone())),
            Subject::Coordinator(id) => {
                let place = usize::try_from(*id).ok()?.checked_sub(1)?;
                Some(Self::Coordinator(place))
            }
            Subject::Worker(_) => None,
        }
    }
}

/// Waits for an answer while what was killed starts again: it may have to come from there.
pub(super) async fn tending<T>(
    own: &mut Option<OwnCluster>,
    answer: impl Future<Output = T>,
) -> anyhow::Result<T> {
    let mut answer = pin!(answer);
    let mut looks = interval(LOOK);
    loop {
        tokio::select! {
            answer = &mut answer => return Ok(answer),
            _ = looks.tick() => {
                if let Some(own) = own {
                    own.tend()?;
                }
            }
        }
    }
}

//! Resolves a chaos fault, such as "kill a worker", into commands for specific workers, nodes or
//! coordinators, given a snapshot of the cluster. Does no I/O.

mod coordinators;
mod workers;

use std::collections::BTreeSet;
use std::fmt;

use convoy_common::address::CoordinatorAddress;
use convoy_common::ids::NodeId;
use convoy_common::worker_stage::WorkerStage;
use convoy_proto::v1;
use convoy_proto::v1::coordinator_fault::Fault as CoordinatorFault;
use convoy_proto::v1::links::Condition;
use convoy_proto::v1::node_fault::Fault as NodeFault;
use convoy_toml_files::scenario::{Action, FaultSpec, Links, Target};
use serde::Serialize;

use self::coordinators::target_coordinator;
use self::workers::{select_workers, target_worker};

pub(super) use self::workers::live_workers;

/// The cluster's state when a fault is due.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterSnapshot {
    pub(super) job: v1::JobView,
    pub(super) nodes: Vec<v1::NodeView>,
    pub(super) coordinators: v1::StatusReply,
    /// Nodes drained by this scenario.
    pub(super) drained: Vec<NodeId>,
    /// Whether this process runs the cluster, and so can start nodes.
    pub(super) is_local: bool,
    /// Nodes whose links this process can cut.
    pub(super) partitionable: Vec<NodeId>,
    /// Whether an urgent job of this scenario is still open.
    pub(super) has_urgent_job: bool,
    /// The number of the cluster's newest event.
    pub(super) newest_event: u64,
}

/// The worker, node or coordinator that a fault affects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Subject {
    Worker(u32),
    Node(String),
    Coordinator(u64),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Worker(id) => write!(f, "worker {id}"),
            Self::Node(name) => f.write_str(name),
            Self::Coordinator(id) => write!(f, "coordinator {id}"),
        }
    }
}

/// A concrete action that implements a fault.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum FaultCommand {
    Node(NodeId, NodeFault),
    Coordinator(CoordinatorAddress, CoordinatorFault),
    Drain(NodeId),
    EndDrain(NodeId),
    ReplaceDisk(NodeId),
    StartNode,
    CutLink(NodeId),
    UrgentJob { workers: u32 },
}

/// A command and the subject that it affects.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct FaultTarget {
    pub(super) subject: Option<Subject>,
    pub(super) command: FaultCommand,
}

impl FaultTarget {
    /// The subject, if the command kills an agent or a coordinator.
    pub(super) fn killed_subject(&self) -> Option<&Subject> {
        let is_kill = matches!(
            self.command,
            FaultCommand::Node(_, NodeFault::KillAgent(_) | NodeFault::SpotNotice(_))
                | FaultCommand::Coordinator(_, CoordinatorFault::Kill(_))
        );
        self.subject.as_ref().filter(|_| is_kill)
    }
}

/// Resolves `fault` into commands. The random number `draw` chooses among candidates.
///
/// # Errors
/// The reason why the fault can't be injected yet.
pub(super) fn resolve_targets(
    fault: &FaultSpec,
    draw: u64,
    snapshot: &ClusterSnapshot,
) -> Result<Vec<FaultTarget>, String> {
    if fault.target.is_coordinator() {
        return target_coordinator(fault, draw, snapshot).map(|target| vec![target]);
    }
    match fault.action {
        Action::Add => add_node(snapshot).map(|target| vec![target]),
        Action::UrgentJob => urgent_job(fault, snapshot).map(|target| vec![target]),
        Action::Resume => Ok(clear_node_faults(fault, snapshot)),
        Action::BucketOutage => live_nodes(fault, snapshot)
            .map(|node| target_node(fault, node_id(&node.node_id)?, snapshot))
            .collect(),
        Action::Kill
        | Action::Pause
        | Action::Hang
        | Action::WrongGradient
        | Action::Throttle
        | Action::GpuFault
            if !fault.target.is_node() =>
        {
            let workers = select_workers(fault, draw, snapshot)?;
            let selected = workers.into_iter();
            selected
                .map(|worker| target_worker(fault, worker, snapshot))
                .collect()
        }
        Action::Kill
        | Action::Pause
        | Action::Partition
        | Action::Slow
        | Action::DamageCheckpoint
        | Action::FillDisk
        | Action::ReplaceDisk
        | Action::Hang
        | Action::WrongGradient
        | Action::Throttle
        | Action::GpuFault
        | Action::SpotNotice
        | Action::Drain => {
            let nodes = select_nodes(fault, draw, snapshot)?;
            nodes
                .into_iter()
                .map(|node| target_node(fault, node, snapshot))
                .collect()
        }
    }
}

/// Picks one of `choices` by `draw`; fails if there are none.
fn pick<T>(mut choices: Vec<T>, draw: u64, description: &str) -> Result<T, String> {
    match choices.len() {
        0 => Err(format!("there is no {description}")),
        count => Ok(choices.swap_remove((draw % count as u64) as usize)),
    }
}

/// The targeted nodes; for a worker target, the nodes of those workers.
fn select_nodes(
    fault: &FaultSpec,
    draw: u64,
    snapshot: &ClusterSnapshot,
) -> Result<Vec<NodeId>, String> {
    let names = match fault.target {
        Target::Node => {
            let candidates = live_nodes(fault, snapshot)
                .filter(|node| fault.action != Action::Drain || node.drains.is_none());
            let node = pick(candidates.collect(), draw, "matching live node")?;
            vec![node.node_id.clone()]
        }
        Target::Source => vec![transfer_nodes(&snapshot.job)?.0],
        Target::Receiver => vec![transfer_nodes(&snapshot.job)?.1],
        Target::Worker
        | Target::Newcomer
        | Target::AllWorkers
        | Target::Leader
        | Target::Follower => {
            let workers = select_workers(fault, draw, snapshot)?;
            let names = workers.iter().map(|worker| worker.node_id.clone());
            names.collect::<BTreeSet<_>>().into_iter().collect()
        }
    };
    names.iter().map(|name| node_id(name)).collect()
}

/// The nodes that are not lost; only the one that `fault` names, if it names one.
fn live_nodes<'a>(
    fault: &FaultSpec,
    snapshot: &'a ClusterSnapshot,
) -> impl Iterator<Item = &'a v1::NodeView> {
    let requested = fault.node.as_ref().map(NodeId::as_str);
    let alive = snapshot.nodes.iter().filter(|node| node.lost.is_none());
    alive.filter(move |node| requested.is_none_or(|name| name == node.node_id))
}

fn node_id(name: &str) -> Result<NodeId, String> {
    NodeId::try_from(name.to_owned()).map_err(|error| error.to_string())
}

fn target_node(
    fault: &FaultSpec,
    node: NodeId,
    snapshot: &ClusterSnapshot,
) -> Result<FaultTarget, String> {
    let for_ms = fault.duration_ms();
    let job_id = snapshot.job.job_id.clone();
    let subject = Some(Subject::Node(node.to_string()));
    let target = |command| Ok(FaultTarget { subject, command });
    let links = |condition| link_fault(fault, condition);
    let node_fault = match fault.action {
        Action::Kill => NodeFault::KillAgent(v1::KillAgent {}),
        Action::Partition
            if fault.links == Links::All && snapshot.partitionable.contains(&node) =>
        {
            return target(FaultCommand::CutLink(node));
        }
        Action::Partition => links(Condition::Cut(v1::Cut {})),
        Action::Slow => links(Condition::Slow(v1::Slow {
            delay_ms: fault.delay_ms.unwrap_or(0),
            bytes_per_s: fault.bytes_per_s.unwrap_or(0),
        })),
        Action::DamageCheckpoint if snapshot.job.checkpoints.is_empty() => {
            return Err("there is no checkpoint".to_owned());
        }
        Action::DamageCheckpoint => {
            // Step 0 selects the newest checkpoint.
            NodeFault::DamageCheckpoint(v1::DamageCheckpoint { job_id, step: 0 })
        }
        Action::FillDisk => NodeFault::FillDisk(v1::FillDisk {
            job_id,
            for_ms,
            leave_bytes: fault.leave_mib.unwrap_or(0) << 20,
        }),
        Action::Drain | Action::ReplaceDisk if is_draining(&node, snapshot) => {
            return Err(format!("{node} is already draining"));
        }
        Action::Drain => return target(FaultCommand::Drain(node)),
        Action::ReplaceDisk => return target(FaultCommand::ReplaceDisk(node)),
        Action::Throttle => NodeFault::Throttle(v1::Throttle {
            worker: None,
            for_ms,
            percent: fault.percent.unwrap_or(0),
        }),
        Action::SpotNotice => spot_notice(fault, snapshot),
        Action::BucketOutage => NodeFault::BucketOutage(v1::BucketOutage {
            for_ms,
            disables_retries: fault.undefended,
        }),
        Action::Pause
        | Action::Resume
        | Action::Add
        | Action::UrgentJob
        | Action::Hang
        | Action::WrongGradient
        | Action::GpuFault => return Err("this action does not apply to nodes".to_owned()),
    };
    target(FaultCommand::Node(node, node_fault))
}

fn link_fault(fault: &FaultSpec, condition: Condition) -> NodeFault {
    let peers = match fault.links {
        Links::All => v1::LinkPeers::All,
        Links::Workers => v1::LinkPeers::Workers,
        Links::Coordinators => v1::LinkPeers::Coordinators,
    };
    NodeFault::Links(v1::Links {
        peers: peers.into(),
        for_ms: fault.duration_ms(),
        condition: Some(condition),
    })
}

/// The nodes of a local cluster act as spot machines. In another cluster, each agent's own
/// configuration decides whether it sees the notice.
fn spot_notice(fault: &FaultSpec, snapshot: &ClusterSnapshot) -> NodeFault {
    let is_seen = match fault.undefended {
        true => Some(false),
        false => snapshot.is_local.then_some(true),
    };
    let for_ms = fault.duration_ms();
    NodeFault::SpotNotice(v1::SpotNotice { for_ms, is_seen })
}

/// Commands that clear the faults on the named node, or on all live nodes.
fn clear_node_faults(fault: &FaultSpec, snapshot: &ClusterSnapshot) -> Vec<FaultTarget> {
    // With `at_start`, skip agents without a session (`silent_ms` is unset): the previous fault may
    // have killed the agent, which also ends its faults.
    let nodes =
        live_nodes(fault, snapshot).filter(|node| !fault.at_start || node.silent_ms.is_some());
    let ids = nodes.filter_map(|node| node_id(&node.node_id).ok());
    ids.map(|node| FaultTarget {
        subject: Some(Subject::Node(node.to_string())),
        command: FaultCommand::Node(node, NodeFault::Mend(v1::Mend {})),
    })
    .collect()
}

/// Starts a node in a local cluster. In an external one, ends one of this scenario's drains
/// instead.
fn add_node(snapshot: &ClusterSnapshot) -> Result<FaultTarget, String> {
    if snapshot.is_local {
        return Ok(FaultTarget {
            subject: None,
            command: FaultCommand::StartNode,
        });
    }
    let drained = snapshot.drained.first().ok_or(
        "there is no node to add; on an existing cluster, only drained nodes can be added back",
    )?;
    Ok(FaultTarget {
        subject: Some(Subject::Node(drained.to_string())),
        command: FaultCommand::EndDrain(drained.clone()),
    })
}

/// Postponed until the previous urgent job is gone and the scenario's job has all its workers back.
fn urgent_job(fault: &FaultSpec, snapshot: &ClusterSnapshot) -> Result<FaultTarget, String> {
    let workers = snapshot.job.workers.iter();
    let stages = workers.filter_map(|worker| WorkerStage::parse(&worker.state));
    let training = stages
        .filter(|stage| *stage == WorkerStage::Training)
        .count();
    if snapshot.has_urgent_job || training < snapshot.job.workers_wanted.max(1) as usize {
        return Err("the job is not training with all its workers yet".to_owned());
    }
    Ok(FaultTarget {
        subject: None,
        command: FaultCommand::UrgentJob {
            workers: fault.workers.unwrap_or(1),
        },
    })
}

/// A draining node is not drained again: ending the fault would end someone else's drain.
fn is_draining(node: &NodeId, snapshot: &ClusterSnapshot) -> bool {
    let mut nodes = snapshot.nodes.iter();
    nodes.any(|view| view.node_id == node.as_str() && view.drains.is_some())
}

/// The source and the receiver of an input that one node fetches from another.
fn transfer_nodes(job: &v1::JobView) -> Result<(String, String), String> {
    let staging = job.staging.clone();
    let nodes = staging.and_then(|view| Some((view.status?.source_node_id?, view.node_id)));
    let reason =
        "no node was seen fetching an input; use job.upload and slow links for longer transfers";
    nodes.ok_or_else(|| reason.to_owned())
}

#[cfg(test)]
mod tests;

//! Whom a fault hits, and what is asked of whom, from what is known of the cluster. Pure.

use std::collections::BTreeSet;
use std::fmt;

use convoy_common::address::CoordinatorAddress;
use convoy_common::ids::NodeId;
use convoy_common::scenario::{Action, FaultSpec, Links, Target};
use convoy_proto::v1;
use convoy_proto::v1::coordinator_fault::Fault as CoordinatorFault;
use convoy_proto::v1::links::Condition;
use convoy_proto::v1::node_fault::Fault as NodeFault;
use serde::Serialize;

/// The cluster when a fault is due.
#[derive(Clone, Debug, Default)]
pub(super) struct Known {
    pub(super) job: v1::JobView,
    pub(super) nodes: Vec<v1::NodeView>,
    pub(super) coordinators: v1::StatusReply,
    /// Nodes that this scenario drains, and not somebody else.
    pub(super) drained: Vec<NodeId>,
    /// Whether nodes can be started.
    pub(super) is_own: bool,
    /// Nodes whose links this process can cut.
    pub(super) linked: Vec<NodeId>,
    /// Whether an urgent job of this scenario is still open.
    pub(super) has_urgent_job: bool,
}

/// Who was hit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Subject {
    Worker(u32),
    Node(String),
    Coordinator(u64),
}

/// What is to be done about one of them.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Order {
    Node(NodeId, NodeFault),
    Coordinator(CoordinatorAddress, CoordinatorFault),
    Drain(NodeId),
    EndDrain(NodeId),
    ReplaceDisk(NodeId),
    StartNode,
    CutLink(NodeId),
    UrgentJob { workers: u32 },
}

/// An order with whom it hits.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Hit {
    pub(super) subject: Option<Subject>,
    pub(super) order: Order,
}

impl Hit {
    /// The agent's node or the coordinator whose process is to end.
    pub(super) fn killed(&self) -> Option<&Subject> {
        let is_kill = match &self.order {
            Order::Node(_, fault) => matches!(fault, NodeFault::KillAgent(_)),
            Order::Coordinator(_, fault) => matches!(fault, CoordinatorFault::Kill(_)),
            Order::Drain(_)
            | Order::EndDrain(_)
            | Order::ReplaceDisk(_)
            | Order::StartNode
            | Order::CutLink(_)
            | Order::UrgentJob { .. } => false,
        };
        self.subject.as_ref().filter(|_| is_kill)
    }
}

/// What a fault comes to now. `draw` decides where several could be hit.
///
/// # Errors
/// What it has to wait for.
pub(super) fn orders(fault: &FaultSpec, draw: u64, known: &Known) -> Result<Vec<Hit>, String> {
    if fault.target.is_coordinator() {
        return coordinator(fault, draw, known).map(|hit| vec![hit]);
    }
    match fault.action {
        Action::Add => add(known).map(|hit| vec![hit]),
        Action::UrgentJob => urgent_job(fault, known).map(|hit| vec![hit]),
        Action::Resume => Ok(mended(fault, known)),
        Action::Kill | Action::Pause if !fault.target.is_node() => {
            let workers = workers(fault, draw, known)?;
            let hits = workers.into_iter();
            hits.map(|worker| to_worker(fault, worker, known)).collect()
        }
        Action::Kill
        | Action::Pause
        | Action::Partition
        | Action::Slow
        | Action::DamageCheckpoint
        | Action::FillDisk
        | Action::ReplaceDisk
        | Action::Drain => {
            let nodes = nodes(fault, draw, known)?;
            nodes
                .into_iter()
                .map(|node| to_node(fault, node, known))
                .collect()
        }
    }
}

/// One of them, or what is missing.
fn pick<T>(mut choices: Vec<T>, draw: u64, what: &str) -> Result<T, String> {
    match choices.len() {
        0 => Err(format!("there is no {what}")),
        count => Ok(choices.swap_remove((draw % count as u64) as usize)),
    }
}

fn coordinator(fault: &FaultSpec, draw: u64, known: &Known) -> Result<Hit, String> {
    let status = &known.coordinators;
    let wants_leader = fault.target == Target::Leader;
    let is_meant = |member: &&v1::CoordinatorMember| {
        let progress = member.progress.as_ref();
        let is_heard = progress.is_none_or(|progress| progress.is_active);
        let leads = status.leader == Some(member.id);
        leads == wants_leader && (leads || is_heard)
    };
    let what = match wants_leader {
        true => "leader that is known",
        false => "follower that is heard",
    };
    let members = status.members.iter().filter(is_meant);
    let member = pick(members.collect(), draw, what)?;
    let address = member.address.parse();
    let address =
        address.map_err(|_| format!("the address of coordinator {} is unknown", member.id))?;
    let for_ms = fault.duration_ms();
    let what = match fault.action {
        Action::Kill => CoordinatorFault::Kill(v1::KillCoordinator {}),
        Action::Pause => CoordinatorFault::Pause(v1::PauseCoordinator { for_ms }),
        Action::Partition => CoordinatorFault::Cut(v1::CutCoordinator { for_ms }),
        Action::Resume
        | Action::Slow
        | Action::DamageCheckpoint
        | Action::FillDisk
        | Action::Drain
        | Action::UrgentJob
        | Action::ReplaceDisk
        | Action::Add => return Err("this does not happen to coordinators".to_owned()),
    };
    Ok(Hit {
        subject: Some(Subject::Coordinator(member.id)),
        order: Order::Coordinator(address, what),
    })
}

/// The job's workers that are meant.
fn workers<'a>(
    fault: &FaultSpec,
    draw: u64,
    known: &'a Known,
) -> Result<Vec<&'a v1::WorkerView>, String> {
    let live = known
        .job
        .workers
        .iter()
        .filter(|worker| worker.gone.is_none() && worker.pid > 0 && worker.state != "exited");
    let (training, joining): (Vec<_>, Vec<_>) = live.partition(|worker| worker.state == "training");
    match (fault.target, fault.rank) {
        (Target::AllWorkers, _) if training.is_empty() => Err("no worker trains".to_owned()),
        (Target::AllWorkers, _) => Ok([training, joining].concat()),
        (Target::Newcomer, _) => {
            let joining = match known.job.generation {
                0 => Vec::new(),
                _ => joining,
            };
            pick(joining, draw, "worker that gets ready to join").map(|one| vec![one])
        }
        (
            Target::Worker
            | Target::Node
            | Target::Source
            | Target::Receiver
            | Target::Leader
            | Target::Follower,
            Some(rank),
        ) => {
            let of_rank = training.into_iter().filter(|worker| worker.rank == rank);
            pick(of_rank.collect(), 0, &format!("worker of rank {rank}")).map(|one| vec![one])
        }
        (
            Target::Worker
            | Target::Node
            | Target::Source
            | Target::Receiver
            | Target::Leader
            | Target::Follower,
            None,
        ) => pick(training, draw, "worker that trains").map(|one| vec![one]),
    }
}

fn to_worker(fault: &FaultSpec, worker: &v1::WorkerView, known: &Known) -> Result<Hit, String> {
    let reference = v1::WorkerRef {
        job_id: known.job.job_id.clone(),
        worker_id: worker.worker_id,
        incarnation: worker.incarnation,
    };
    let what = match fault.action == Action::Pause {
        true => NodeFault::PauseWorker(v1::PauseWorker {
            worker: Some(reference),
            for_ms: fault.duration_ms(),
        }),
        false => NodeFault::KillWorker(reference),
    };
    Ok(Hit {
        subject: Some(Subject::Worker(worker.worker_id)),
        order: Order::Node(node_id(&worker.node_id)?, what),
    })
}

/// The nodes that are meant, or those on which the workers run that are.
fn nodes(fault: &FaultSpec, draw: u64, known: &Known) -> Result<Vec<NodeId>, String> {
    let names = match fault.target {
        Target::Node => {
            let is_free =
                |node: &v1::NodeView| fault.action != Action::Drain || node.drains.is_none();
            let is_meant = |node: &&v1::NodeView| {
                let named = fault.node.as_ref();
                node.lost.is_none()
                    && is_free(node)
                    && named.is_none_or(|name| name.as_str() == node.node_id)
            };
            let alive = known.nodes.iter().filter(is_meant);
            vec![
                pick(alive.collect(), draw, "such node that is alive")?
                    .node_id
                    .clone(),
            ]
        }
        Target::Source => vec![transfer(&known.job)?.0],
        Target::Receiver => vec![transfer(&known.job)?.1],
        Target::Worker
        | Target::Newcomer
        | Target::AllWorkers
        | Target::Leader
        | Target::Follower => {
            let workers = workers(fault, draw, known)?;
            let names = workers.iter().map(|worker| worker.node_id.clone());
            names.collect::<BTreeSet<_>>().into_iter().collect()
        }
    };
    names.iter().map(|name| node_id(name)).collect()
}

fn node_id(name: &str) -> Result<NodeId, String> {
    NodeId::try_from(name.to_owned()).map_err(|error| error.to_string())
}

fn to_node(fault: &FaultSpec, node: NodeId, known: &Known) -> Result<Hit, String> {
    let for_ms = fault.duration_ms();
    let job_id = known.job.job_id.clone();
    let subject = Some(Subject::Node(node.to_string()));
    let hit = |order| Ok(Hit { subject, order });
    let links = |condition| {
        NodeFault::Links(v1::Links {
            peers: match fault.links {
                Links::All => v1::LinkPeers::All,
                Links::Workers => v1::LinkPeers::Workers,
                Links::Coordinators => v1::LinkPeers::Coordinators,
            }
            .into(),
            for_ms,
            condition: Some(condition),
        })
    };
    let what = match fault.action {
        Action::Kill => NodeFault::KillAgent(v1::KillAgent {}),
        Action::Partition if fault.links == Links::All && known.linked.contains(&node) => {
            return hit(Order::CutLink(node));
        }
        Action::Partition => links(Condition::Cut(v1::Cut {})),
        Action::Slow => links(Condition::Slow(v1::Slow {
            delay_ms: fault.delay_ms.unwrap_or(0),
            bytes_per_s: fault.bytes_per_s.unwrap_or(0),
        })),
        Action::DamageCheckpoint if known.job.checkpoints.is_empty() => {
            return Err("there is no checkpoint".to_owned());
        }
        Action::DamageCheckpoint => {
            NodeFault::DamageCheckpoint(v1::DamageCheckpoint { job_id, step: 0 })
        }
        Action::FillDisk => NodeFault::FillDisk(v1::FillDisk {
            job_id,
            for_ms,
            leave_bytes: fault.leave_mib.unwrap_or(0) << 20,
        }),
        Action::Drain | Action::ReplaceDisk if drains(&node, known) => {
            return Err(format!("{node} drains already"));
        }
        Action::Drain => return hit(Order::Drain(node)),
        Action::ReplaceDisk => return hit(Order::ReplaceDisk(node)),
        Action::Pause | Action::Resume | Action::Add | Action::UrgentJob => {
            return Err("this does not happen to nodes".to_owned());
        }
    };
    hit(Order::Node(node, what))
}

/// Everything that lasts on the nodes that could be meant is ended.
fn mended(fault: &FaultSpec, known: &Known) -> Vec<Hit> {
    let is_meant = |node: &&v1::NodeView| {
        let named = fault.node.as_ref();
        // The fault before may have killed it, and its faults with it.
        let is_gone = node.lost.is_some() || (fault.at_start && node.silent_ms.is_none());
        !is_gone && named.is_none_or(|name| name.as_str() == node.node_id)
    };
    let nodes = known.nodes.iter().filter(is_meant);
    let ids = nodes.filter_map(|node| node_id(&node.node_id).ok());
    ids.map(|node| Hit {
        subject: Some(Subject::Node(node.to_string())),
        order: Order::Node(node, NodeFault::Mend(v1::Mend {})),
    })
    .collect()
}

fn add(known: &Known) -> Result<Hit, String> {
    if known.is_own {
        return Ok(Hit {
            subject: None,
            order: Order::StartNode,
        });
    }
    let drained = known.drained.first().ok_or(
        "the scenario drains no node that could be added again; nodes are started only in a cluster of its own",
    )?;
    Ok(Hit {
        subject: Some(Subject::Node(drained.to_string())),
        order: Order::EndDrain(drained.clone()),
    })
}

fn urgent_job(fault: &FaultSpec, known: &Known) -> Result<Hit, String> {
    let workers = known.job.workers.iter();
    let training = workers.filter(|worker| worker.state == "training").count();
    if known.has_urgent_job || training < known.job.workers_wanted.max(1) as usize {
        return Err("the job did not train with all its workers again".to_owned());
    }
    Ok(Hit {
        subject: None,
        order: Order::UrgentJob {
            workers: fault.workers.unwrap_or(1),
        },
    })
}

/// Whoever drains it also ends that.
fn drains(node: &NodeId, known: &Known) -> bool {
    let mut nodes = known.nodes.iter();
    nodes.any(|known| known.node_id == node.as_str() && known.drains.is_some())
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

/// The source and the receiver of an input that one node fetches from another.
fn transfer(job: &v1::JobView) -> Result<(String, String), String> {
    let staging = job.staging.clone();
    let nodes = staging.and_then(|one| Some((one.status?.source_node_id?, one.node_id)));
    let none = "no node was seen fetching an input; job.upload and slow links make a transfer last";
    nodes.ok_or_else(|| none.to_owned())
}

#[cfg(test)]
mod tests;

//! Nodes, their devices, and what runs there.

use std::collections::BTreeMap;

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Some nodes, by their ids.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodePage {
    /// The nodes.
    pub nodes: Vec<Node>,
    /// What to give as `after` for the next page; null on the last.
    pub next: Option<String>,
}

/// A machine with workers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Node {
    /// Its id.
    #[schema(example = "gpu-01")]
    pub node: String,
    /// Whether it takes workers.
    pub state: NodeState,
    /// Why it is lost, drains or can't be used, what runs there, and its warnings.
    pub reason: String,
    /// Checkpoints that it holds and that lack a copy, and slow workers.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Workers that it can run at the same time.
    pub slots: u32,
    /// Slots that are held.
    pub used: Vec<Slot>,
    /// Slots that can't be used now; null if all can.
    pub withheld: Option<Withheld>,
    /// Where other nodes reach its workers.
    pub address: String,
    /// What its owner says about it.
    pub labels: BTreeMap<String, String>,
    /// How the build of its agent names itself.
    pub build: String,
    /// What its agent speaks.
    pub protocol_version: u32,
    /// Memory that each worker may use; null without a limit.
    pub worker_memory_bytes: Option<u64>,
    /// Since its agent was heard last; null without a session.
    pub silent_ms: Option<u64>,
    /// How busy it is; null without a session.
    pub load: Option<NodeLoad>,
}

/// Slots in which no worker can be started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Withheld {
    /// So many, whichever.
    pub slots: u32,
    /// One sentence.
    #[schema(example = "libtorch 2.11.0 was not found")]
    pub reason: String,
}

/// Whether a node takes workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// It does.
    Alive,
    /// Its agent is there, and can start no worker.
    Unusable,
    /// Its workers leave it, and no others come.
    Drains,
    /// They left, and nothing is there that is needed elsewhere: it and its disk can go.
    Drained,
    /// Nothing is heard of its agent.
    Lost,
    /// Its certificate was revoked, and it has not joined again.
    Revoked,
}

/// A slot that is held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Slot {
    /// Which.
    pub slot: u32,
    /// By a worker of this job.
    pub job: String,
    /// Its number there.
    pub worker: u32,
    /// Which life of it.
    pub incarnation: u64,
}

/// How busy a node is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeLoad {
    /// Logical processors.
    pub processors: u32,
    /// So many of them were busy lately, by whatever program.
    pub busy_processors: f32,
    /// Its memory.
    pub memory_bytes: u64,
    /// Memory that programs can't give back.
    pub memory_used_bytes: u64,
    /// Free space on the fullest disk of its agent's folders; null from an older agent.
    #[serde(default)]
    pub disk_free_bytes: Option<u64>,
    /// Its accelerators; none where there is no driver.
    pub devices: Vec<Device>,
    /// What its workers take.
    pub workers: Vec<WorkerLoad>,
}

/// An accelerator. Null is what its driver does not tell.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Device {
    /// As the driver numbers it.
    pub index: u32,
    /// What the driver calls it.
    #[schema(example = "NVIDIA H100 80GB HBM3")]
    pub name: String,
    /// How much of the time lately something ran on it, from 0 to 1.
    pub utilization: Option<f32>,
    /// Its memory.
    pub memory_bytes: Option<u64>,
    /// Memory in use.
    pub memory_used_bytes: Option<u64>,
    /// Its temperature.
    pub temperature_celsius: Option<f32>,
    /// What it draws.
    pub power_watts: Option<f32>,
    /// Why it can't be used; null if it can.
    pub fault: Option<String>,
}

/// What a worker's process takes of its node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct WorkerLoad {
    /// Of this job.
    pub job: String,
    /// Its number there.
    pub worker: u32,
    /// So many processors lately.
    pub busy_processors: f32,
    /// Memory that only it can give back.
    pub memory_bytes: u64,
}

impl From<v1::ListNodesReply> for NodePage {
    fn from(page: v1::ListNodesReply) -> Self {
        let last = page.nodes.last().map(|last| last.node_id.clone());
        Self {
            nodes: page.nodes.into_iter().map(Node::from).collect(),
            next: last.filter(|_| page.more),
        }
    }
}

impl From<v1::NodeView> for Node {
    fn from(node: v1::NodeView) -> Self {
        let used = node.used.iter().filter_map(|used| {
            let worker = used.worker.as_ref()?;
            Some(Slot {
                slot: used.slot,
                job: worker.job_id.clone(),
                worker: worker.worker_id,
                incarnation: worker.incarnation,
            })
        });
        let withheld = node.withheld.as_ref();
        let state = match (&node.lost, &node.drains) {
            (Some(_), _) if node.is_revoked => NodeState::Revoked,
            (Some(_), _) => NodeState::Lost,
            (None, Some(_)) if node.is_drained => NodeState::Drained,
            (None, Some(_)) => NodeState::Drains,
            (None, None) if withheld.is_some_and(|withheld| withheld.slots >= node.slots) => {
                NodeState::Unusable
            }
            (None, None) => NodeState::Alive,
        };
        Self {
            state,
            reason: reason_with_warnings(&node),
            slots: node.slots,
            used: used.collect(),
            withheld: node.withheld.map(|withheld| Withheld {
                slots: withheld.slots,
                reason: withheld.reason,
            }),
            node: node.node_id,
            warnings: node.warnings,
            address: node.advertised_host,
            labels: node.labels.into_iter().collect(),
            build: node.build,
            protocol_version: node.protocol_version,
            worker_memory_bytes: node.worker_memory_bytes,
            silent_ms: node.silent_ms,
            load: node.load.map(NodeLoad::from),
        }
    }
}

fn reason_with_warnings(node: &v1::NodeView) -> String {
    let mut parts = vec![reason(node)];
    parts.extend(node.drain_waits_for.clone());
    match &node.would_lose {
        Some(lost) => parts.push(format!("warning: {lost}")),
        None => parts.extend(
            node.warnings
                .iter()
                .map(|warning| format!("warning: {warning}")),
        ),
    }
    parts.join("; ")
}

/// Why the node is lost, drains or can't be used, and what holds its slots.
fn reason(node: &v1::NodeView) -> String {
    if let Some(lost) = &node.lost {
        return lost.clone();
    }
    let mut workers_of: BTreeMap<&str, u32> = BTreeMap::new();
    for worker in node.used.iter().filter_map(|used| used.worker.as_ref()) {
        *workers_of.entry(&worker.job_id).or_default() += 1;
    }
    let withheld = node.withheld.as_ref().filter(|withheld| withheld.slots > 0);
    let usable = withheld.map_or(node.slots, |withheld| {
        node.slots.saturating_sub(withheld.slots)
    });
    let free = u64::from(usable).saturating_sub(node.used.len() as u64);
    let mut parts: Vec<String> = Vec::from_iter(node.drains.clone());
    for (job, workers) in workers_of {
        let noun = if workers == 1 { "worker" } else { "workers" };
        parts.push(format!("runs {workers} {noun} of {job}"));
    }
    if node.drains.is_none() && (free > 0 || (parts.is_empty() && usable > 0)) {
        parts.push(format!("{free} of {} slots free", node.slots));
    }
    if let Some(v1::Withheld { slots, reason }) = withheld {
        parts.push(match usable {
            0 => format!("can start no worker: {reason}"),
            _some => format!("{slots} can't be used: {reason}"),
        });
    }
    parts.join(", ")
}

impl From<v1::NodeLoad> for NodeLoad {
    fn from(load: v1::NodeLoad) -> Self {
        let workers = load.workers.into_iter().filter_map(|load| {
            let worker = load.worker?;
            Some(WorkerLoad {
                job: worker.job_id,
                worker: worker.worker_id,
                busy_processors: load.busy_processors,
                memory_bytes: load.memory_bytes,
            })
        });
        Self {
            processors: load.processors,
            busy_processors: load.busy_processors,
            memory_bytes: load.memory_bytes,
            memory_used_bytes: load.memory_used_bytes,
            disk_free_bytes: load.disk_free_bytes,
            devices: load.devices.into_iter().map(Device::from).collect(),
            workers: workers.collect(),
        }
    }
}

impl From<v1::Device> for Device {
    fn from(device: v1::Device) -> Self {
        Self {
            index: device.index,
            name: device.name,
            utilization: device.utilization,
            memory_bytes: device.memory_bytes,
            memory_used_bytes: device.memory_used_bytes,
            temperature_celsius: device.temperature_celsius,
            power_watts: device.power_watts,
            fault: device.fault,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(slot: u32, job: &str) -> v1::SlotUse {
        v1::SlotUse {
            slot,
            worker: Some(v1::WorkerRef {
                job_id: job.to_owned(),
                ..Default::default()
            }),
        }
    }

    fn busy() -> v1::NodeView {
        v1::NodeView {
            slots: 4,
            used: vec![held(0, "a-1"), held(1, "b-2"), held(2, "b-2")],
            ..Default::default()
        }
    }

    fn check(node: v1::NodeView, state: NodeState, reason: &str) {
        let shown = Node::from(node);
        assert_eq!((shown.state, shown.reason.as_str()), (state, reason));
    }

    #[test]
    fn reason_says_why_a_node_is_away_or_what_runs_there() {
        let drains = v1::NodeView {
            drains: Some("new disks".to_owned()),
            used: vec![held(0, "a-1")],
            ..busy()
        };
        let drained = v1::NodeView {
            used: Vec::new(),
            is_drained: true,
            ..drains.clone()
        };
        let lost = v1::NodeView {
            lost: Some("no heartbeat from its agent for 3.1 s".to_owned()),
            ..busy()
        };
        let runs = "runs 1 worker of a-1, runs 2 workers of b-2, 1 of 4 slots free";
        check(busy(), NodeState::Alive, runs);
        let leaves = "new disks, runs 1 worker of a-1";
        check(drains, NodeState::Drains, leaves);
        check(drained, NodeState::Drained, "new disks");
        let silent = "no heartbeat from its agent for 3.1 s";
        check(lost, NodeState::Lost, silent);
    }

    #[test]
    fn reason_says_which_slots_cannot_be_used() {
        let withheld = |slots, reason: &str, used| v1::NodeView {
            withheld: Some(v1::Withheld {
                slots,
                reason: reason.to_owned(),
            }),
            used,
            ..busy()
        };
        let impaired = withheld(1, "GPU 2 is lost", busy().used);
        let reason = "runs 1 worker of a-1, runs 2 workers of b-2, 1 can't be used: GPU 2 is lost";
        check(impaired, NodeState::Alive, reason);
        let unusable = withheld(4, "there is no libtorch", Vec::new());
        let reason = "can start no worker: there is no libtorch";
        check(unusable, NodeState::Unusable, reason);
    }
}

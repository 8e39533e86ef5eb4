//! Status API types for nodes: their state, worker slots, load and devices.

use std::collections::BTreeMap;

use convoy_common::units::short_list;
use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A page of the node list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodePage {
    /// The nodes, sorted by id.
    pub nodes: Vec<Node>,
    /// Pass this as `after` to get the next page; null on the last page.
    pub next: Option<String>,
}

/// A machine that runs an agent and its workers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Node {
    /// The node's id.
    #[schema(example = "gpu-01")]
    pub node: String,
    /// Whether the node accepts workers.
    pub state: NodeState,
    /// A summary of why the node is unavailable or what it runs, with its warnings.
    pub reason: String,
    /// Warnings about under-replicated checkpoints and slow workers on this node.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The jobs for which it was slow. Empty unless it is marked as slow, and so is used last.
    #[serde(default)]
    pub slow_for_jobs: Vec<String>,
    /// The number of workers that it can run at once.
    pub slots: u32,
    /// The occupied slots.
    pub used: Vec<Slot>,
    /// Slots that can't be used now; null if all can.
    pub withheld: Option<Withheld>,
    /// Where other nodes reach its workers.
    pub address: String,
    /// Labels set by the node's operator.
    pub labels: BTreeMap<String, String>,
    /// Why it can't run non-admin users' jobs in a sandbox, and so gets none of their scripts. Null
    /// if it can, or if its agent does not report this.
    #[serde(default)]
    pub sandbox_error: Option<String>,
    /// The agent's build version.
    pub build: String,
    /// The agent's protocol version.
    pub protocol_version: u32,
    /// Memory that each worker may use; null without a limit.
    pub worker_memory_bytes: Option<u64>,
    /// Time since the agent's last message; null if the agent is not connected.
    pub silent_ms: Option<u64>,
    /// Resource usage; null if the agent is not connected.
    pub load: Option<NodeLoad>,
}

impl Node {
    /// The category under which a summary of many nodes counts this one.
    #[must_use]
    pub fn category(&self) -> String {
        let is_slow = !self.slow_for_jobs.is_empty() || self.used.iter().any(|slot| slot.slow);
        let has_warnings = !self.warnings.is_empty() || self.withheld.is_some();
        match self.state == NodeState::Alive {
            true if is_slow => "slow".to_owned(),
            true if has_warnings => "with warnings".to_owned(),
            true | false => self.state.to_string(),
        }
    }
}

/// Slots in which no worker can be started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Withheld {
    /// The number of unusable slots.
    pub slots: u32,
    /// Why they are unusable.
    #[schema(example = "libtorch 2.11.0 was not found")]
    pub reason: String,
}

/// Whether a node accepts workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum NodeState {
    /// The node accepts workers.
    Alive,
    /// The agent is connected but can't start workers.
    Unusable,
    /// Draining: workers are leaving, and no new ones are started.
    Drains,
    /// The node has no workers and no needed data; it and its disk can be removed.
    Drained,
    /// The agent is not responding.
    Lost,
    /// Its certificate was revoked, and it has not joined again.
    Revoked,
}

/// An occupied slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Slot {
    /// The slot's index.
    pub slot: u32,
    /// The job of the occupying worker.
    pub job: String,
    /// The worker's id within the job.
    pub worker: u32,
    /// Identifies the worker's process; changes with each restart.
    pub incarnation: u64,
    /// Whether the worker is a spare (standby), which gives up its slot if any job needs it.
    #[serde(default)]
    pub spare: bool,
    /// Whether the worker is marked as slow.
    #[serde(default)]
    pub slow: bool,
}

/// A node's resource usage.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeLoad {
    /// The number of logical CPUs.
    pub processors: u32,
    /// The number of CPUs recently in use, by any program.
    pub busy_processors: f32,
    /// The total memory.
    pub memory_bytes: u64,
    /// Memory in use that can't be reclaimed.
    pub memory_used_bytes: u64,
    /// Free space on the fullest disk of its agent's folders; null if unknown.
    #[serde(default)]
    pub disk_free_bytes: Option<u64>,
    /// The accelerators; empty without a driver.
    pub devices: Vec<Device>,
    /// The usage of each worker.
    pub workers: Vec<WorkerLoad>,
}

/// An accelerator. Values that its driver does not report are null.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Device {
    /// The driver's device index.
    pub index: u32,
    /// The model name.
    #[schema(example = "NVIDIA H100 80GB HBM3")]
    pub name: String,
    /// Recent utilization, from 0 to 1.
    pub utilization: Option<f32>,
    /// The total memory.
    pub memory_bytes: Option<u64>,
    /// Memory in use.
    pub memory_used_bytes: Option<u64>,
    /// The current temperature.
    pub temperature_celsius: Option<f32>,
    /// The current power draw.
    pub power_watts: Option<f32>,
    /// Why it can't be used; null if it can.
    pub fault: Option<String>,
}

/// The resource usage of one worker process.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct WorkerLoad {
    /// The worker's job.
    pub job: String,
    /// The worker's id within the job.
    pub worker: u32,
    /// The number of CPUs recently in use.
    pub busy_processors: f32,
    /// The process's memory that can't be reclaimed.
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
                spare: used.is_spare,
                slow: used.is_slow,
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
            sandbox_error: sandbox_error(&node).map(str::to_owned),
            slots: node.slots,
            used: used.collect(),
            withheld: node.withheld.map(|withheld| Withheld {
                slots: withheld.slots,
                reason: withheld.reason,
            }),
            node: node.node_id,
            warnings: node.warnings,
            slow_for_jobs: node.slow_for_jobs,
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

fn sandbox_error(node: &v1::NodeView) -> Option<&str> {
    node.load.as_ref()?.sandbox_error.as_deref()
}

fn reason_with_warnings(node: &v1::NodeView) -> String {
    let mut parts = vec![reason(node)];
    if node.load.as_ref().is_some_and(|load| load.fault.is_some()) {
        let name = &node.node_id;
        parts.push(format!("after a repair, run `convoy drain {name} --undo`"));
    }
    if !node.slow_for_jobs.is_empty() {
        let jobs = short_list(&node.slow_for_jobs);
        parts.push(format!("deprioritized because it was slow for {jobs}"));
    }
    parts.extend(sandbox_error(node).map(|error| format!("has no sandbox: {error}")));
    parts.extend(node.drain_waits_for.clone());
    // A warning about data that would be lost replaces the other warnings.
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

/// Describes why the node is lost, draining or unusable, and which jobs occupy its slots.
fn reason(node: &v1::NodeView) -> String {
    if let Some(lost) = &node.lost {
        return lost.clone();
    }
    // Counts by job and kind of worker, such as `("mnist-3", "spare")`.
    let mut workers_by_job: BTreeMap<(&str, &str), u32> = BTreeMap::new();
    for used in &node.used {
        let noun = match (used.is_spare, used.is_slow) {
            (true, _) => "spare",
            (false, true) => "slow worker",
            (false, false) => "worker",
        };
        if let Some(worker) = &used.worker {
            *workers_by_job.entry((&worker.job_id, noun)).or_default() += 1;
        }
    }
    let withheld = node.withheld.as_ref().filter(|withheld| withheld.slots > 0);
    let usable = withheld.map_or(node.slots, |withheld| {
        node.slots.saturating_sub(withheld.slots)
    });
    let free = u64::from(usable).saturating_sub(node.used.len() as u64);
    let mut parts: Vec<String> = Vec::from_iter(node.drains.clone());
    for ((job, noun), workers) in workers_by_job {
        let plural = if workers == 1 { "" } else { "s" };
        parts.push(format!("runs {workers} {noun}{plural} of {job}"));
    }
    // "0 of N slots free" is shown only if there would be nothing else to say.
    let is_otherwise_empty = parts.is_empty() && usable > 0;
    if node.drains.is_none() && (free > 0 || is_otherwise_empty) {
        parts.push(format!("{free} of {} slots free", node.slots));
    }
    if let Some(v1::Withheld { slots, reason }) = withheld {
        parts.push(match usable {
            0 => format!("cannot start workers: {reason}"),
            _some if *slots == 1 => format!("1 slot can't be used: {reason}"),
            _some => format!("{slots} slots can't be used: {reason}"),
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

    fn used_slot(slot: u32, job: &str) -> v1::SlotUse {
        v1::SlotUse {
            is_spare: false,
            is_slow: false,
            slot,
            worker: Some(v1::WorkerRef {
                job_id: job.to_owned(),
                ..Default::default()
            }),
        }
    }

    fn busy_node() -> v1::NodeView {
        v1::NodeView {
            slots: 4,
            used: vec![
                used_slot(0, "a-1"),
                used_slot(1, "b-2"),
                used_slot(2, "b-2"),
            ],
            ..Default::default()
        }
    }

    fn check(node: v1::NodeView, state: NodeState, reason: &str) {
        let status = Node::from(node);
        assert_eq!((status.state, status.reason.as_str()), (state, reason));
    }

    #[test]
    fn reason_explains_unavailability_or_lists_running_workers() {
        let drains = v1::NodeView {
            drains: Some("new disks".to_owned()),
            used: vec![used_slot(0, "a-1")],
            ..busy_node()
        };
        let drained = v1::NodeView {
            used: Vec::new(),
            is_drained: true,
            ..drains.clone()
        };
        let lost = v1::NodeView {
            lost: Some("no heartbeat from its agent".to_owned()),
            ..busy_node()
        };
        let busy_reason = "runs 1 worker of a-1, runs 2 workers of b-2, 1 of 4 slots free";
        check(busy_node(), NodeState::Alive, busy_reason);
        let drain_reason = "new disks, runs 1 worker of a-1";
        check(drains, NodeState::Drains, drain_reason);
        check(drained, NodeState::Drained, "new disks");
        let lost_reason = "no heartbeat from its agent";
        check(lost, NodeState::Lost, lost_reason);
    }

    #[test]
    fn reason_reports_unusable_slots() {
        let withheld = |slots, reason: &str, used| v1::NodeView {
            withheld: Some(v1::Withheld {
                slots,
                reason: reason.to_owned(),
            }),
            used,
            ..busy_node()
        };
        let impaired = withheld(1, "GPU 2 is lost", busy_node().used);
        let reason =
            "runs 1 worker of a-1, runs 2 workers of b-2, 1 slot can't be used: GPU 2 is lost";
        check(impaired, NodeState::Alive, reason);
        let unusable = withheld(4, "there is no libtorch", Vec::new());
        let reason = "cannot start workers: there is no libtorch";
        check(unusable, NodeState::Unusable, reason);
    }
}

//! One fault in a `convoy chaos` scenario: its trigger, action, target and duration.

use convoy_common::ids::NodeId;
use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{DAY_S, MAX_FAULT_S};

/// A fault to inject.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct FaultSpec {
    /// Inject this many seconds after the job's first step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 0.0, max = DAY_S))]
    pub at_s: Option<f64>,
    /// Inject after this many steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 1_000_000_000))]
    pub at_step: Option<u64>,
    /// Inject after this many epochs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 1_000_000))]
    pub at_epoch: Option<u32>,
    /// Inject before the job is submitted, or as soon as the target exists. Such faults run in file
    /// order.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[garde(skip)]
    pub at_start: bool,
    /// The kind of fault.
    #[garde(skip)]
    pub action: Action,
    /// What the fault hits. A node-wide action on a worker applies to the worker's node.
    #[serde(default)]
    #[garde(skip)]
    pub target: Target,
    /// Rank of the target worker. Default: any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(skip)]
    pub rank: Option<u32>,
    /// Name of the target node. Default: any.
    #[schemars(with = "Option<String>", extend("format" = "node-id"))]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(skip)]
    pub node: Option<NodeId>,
    /// Duration of the fault in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 0.1, max = MAX_FAULT_S))]
    pub for_s: Option<f64>,
    /// The connections to cut or slow down.
    #[serde(default)]
    #[garde(skip)]
    pub links: Links,
    /// Latency in milliseconds that a slow link adds in each direction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 60_000))]
    pub delay_ms: Option<u64>,
    /// Bandwidth limit of each connection on a slow link, in bytes per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1_000, max = 1_000_000_000))]
    pub bytes_per_s: Option<u64>,
    /// Mebibytes to leave free when filling a disk. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(max = 1 << 30))]
    pub leave_mib: Option<u64>,
    /// Workers of an urgent job. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = convoy_common::limits::MAX_DATA_SHARDS))]
    pub workers: Option<u32>,
    /// The share of its speed that a throttled worker loses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = convoy_common::limits::MAX_THROTTLE_PERCENT))]
    pub percent: Option<u32>,
    /// Switch off the defence against a GPU fault, a spot notice or a bucket's outage, to see what
    /// it prevents.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[garde(skip)]
    pub undefended: bool,
}

/// The kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Action {
    /// SIGKILL: to a worker's process, to a coordinator, or to a node's agent, whose workers die
    /// with it.
    Kill,
    /// SIGSTOP, then SIGCONT after `for_s`. The target is silent, but its connections stay open.
    Pause,
    /// Ends lasting faults early, except drains and urgent jobs, on the nodes that match `target`.
    Resume,
    /// Silently drops the target's traffic. A coordinator is cut off only from the other
    /// coordinators.
    Partition,
    /// Slows down the target's links.
    Slow,
    /// Flips bits in the newest checkpoint.
    DamageCheckpoint,
    /// Fills the disk that holds the checkpoints.
    FillDisk,
    /// Drains a node for `for_s`.
    Drain,
    /// Adds a node to a cluster started for the scenario. In other clusters, ends one of the
    /// scenario's drains.
    Add,
    /// Submits the same spec with high priority once all workers train, and cancels that job when
    /// it has trained for `for_s`.
    UrgentJob,
    /// Drains a node, restarts it with an empty disk and ends the drain, one node at a time. Only
    /// in a cluster that was started for the scenario.
    ReplaceDisk,
    /// Blocks a worker's training thread before its next step. It keeps sending heartbeats.
    Hang,
    /// Makes a worker compute slightly wrong gradients.
    WrongGradient,
    /// Suspends a worker, or all workers of a node, for `percent` of the time.
    Throttle,
    /// Hangs a worker, and reports to its agent that its GPU has fallen off the bus.
    GpuFault,
    /// Gives a node's agent notice that its machine is reclaimed, and kills it after `for_s`.
    SpotNotice,
    /// Fails all requests to buckets, on all nodes or the one that `node` names.
    BucketOutage,
}

/// What a fault hits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// A worker that trains.
    #[default]
    Worker,
    /// A worker that is preparing to join. The fault waits until there is one.
    Newcomer,
    /// All workers of the job at once.
    AllWorkers,
    /// A node: its agent and all that runs there.
    Node,
    /// A node that is serving an input of the job to another node. The fault waits until there is
    /// one.
    Source,
    /// A node that is fetching an input of the job. The fault waits until there is one.
    Receiver,
    /// The leading coordinator.
    Leader,
    /// A coordinator other than the leader.
    Follower,
}

/// Connections of a node or coordinator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Links {
    /// All connections.
    #[default]
    All,
    /// To the workers of other nodes.
    Workers,
    /// To the coordinators.
    Coordinators,
}

impl Target {
    #[must_use]
    pub fn is_coordinator(self) -> bool {
        match self {
            Self::Leader | Self::Follower => true,
            Self::Worker
            | Self::Newcomer
            | Self::AllWorkers
            | Self::Node
            | Self::Source
            | Self::Receiver => false,
        }
    }

    #[must_use]
    pub fn is_node(self) -> bool {
        matches!(self, Self::Node | Self::Source | Self::Receiver)
    }
}

impl FaultSpec {
    /// Returns 0 for instantaneous faults.
    #[must_use]
    pub fn duration_ms(&self) -> u64 {
        (self.for_s.unwrap_or(0.0) * 1e3) as u64
    }
}

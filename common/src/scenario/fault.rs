//! One fault: when, what, whom, and for how long.

use std::fmt;

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{DAY_S, MAX_FAULT_S};
use crate::ids::NodeId;

/// Something that goes wrong on purpose.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct FaultSpec {
    /// Seconds after the job's first step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 0.0, max = DAY_S))]
    pub at_s: Option<f64>,
    /// Completed steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 1_000_000_000))]
    pub at_step: Option<u64>,
    /// Completed epochs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 1_000_000))]
    pub at_epoch: Option<u32>,
    /// Before the job is submitted, or as soon as its target exists. Such faults happen in the
    /// order in which they are written.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[garde(skip)]
    pub at_start: bool,
    /// What happens.
    #[garde(skip)]
    pub action: Action,
    /// Whom it happens to. What happens to a whole node happens to the one on which the worker runs.
    #[serde(default)]
    #[garde(skip)]
    pub target: Target,
    /// Of the worker that is meant; any of them otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(skip)]
    pub rank: Option<u32>,
    /// Name of the node that is meant; any of them otherwise.
    #[schemars(with = "Option<String>", extend("format" = "node-id"))]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(skip)]
    pub node: Option<NodeId>,
    /// Seconds until it is over by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 0.1, max = MAX_FAULT_S))]
    pub for_s: Option<f64>,
    /// The connections that are cut or slow.
    #[serde(default)]
    #[garde(skip)]
    pub links: Links,
    /// Milliseconds that a slow link adds to each way of every message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 60_000))]
    pub delay_ms: Option<u64>,
    /// Most bytes a second of each connection of a slow link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1_000, max = 1_000_000_000))]
    pub bytes_per_s: Option<u64>,
    /// Mebibytes that are left on a full disk. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(max = 1 << 30))]
    pub leave_mib: Option<u64>,
    /// Workers of an urgent job. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = crate::limits::MAX_DATA_SHARDS))]
    pub workers: Option<u32>,
}

/// What happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// SIGKILL: to a worker's process, to a coordinator, or to a node's agent, whose workers die with it.
    Kill,
    /// SIGSTOP, and SIGCONT after `for_s`: it is silent, and its connections stay open.
    Pause,
    /// Ends pauses, cut and slow links, and full disks before their time, on all nodes that `target` can mean.
    Resume,
    /// Nothing arrives any more on its links, and nobody is told. A coordinator loses only the other coordinators.
    Partition,
    /// Its links are slow.
    Slow,
    /// Flips bits in the newest checkpoint.
    DamageCheckpoint,
    /// Takes the room on the disk that holds the checkpoints.
    FillDisk,
    /// Lets all workers leave a node, until `for_s` is over.
    Drain,
    /// Brings another node into a cluster that was started for the scenario; elsewhere it ends a drain of the scenario's own.
    Add,
    /// Submits the same spec with high priority once all workers train, and cancels that job when
    /// it has trained for `for_s`.
    UrgentJob,
    /// Drains a node, restarts it with an empty disk and ends the drain, one node at a time. Only
    /// in a cluster that was started for the scenario.
    ReplaceDisk,
}

/// Whom it happens to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// A worker that trains.
    #[default]
    Worker,
    /// A worker that gets ready to join the others; it is waited for.
    Newcomer,
    /// All workers of the job at once.
    AllWorkers,
    /// A node: its agent and all that runs there.
    Node,
    /// A node from which another one is fetching an input of the job; it is waited for.
    Source,
    /// A node that is fetching an input of the job; it is waited for.
    Receiver,
    /// The leading coordinator.
    Leader,
    /// Another coordinator.
    Follower,
}

/// Connections of a node or coordinator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Links {
    /// To everyone.
    #[default]
    All,
    /// To the workers of other nodes.
    Workers,
    /// To the coordinators.
    Coordinators,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Partition => "partition",
            Self::Slow => "slow",
            Self::DamageCheckpoint => "damage_checkpoint",
            Self::FillDisk => "fill_disk",
            Self::Drain => "drain",
            Self::Add => "add",
            Self::UrgentJob => "urgent_job",
            Self::ReplaceDisk => "replace_disk",
        })
    }
}

impl Target {
    /// Whether it is a coordinator.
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

    /// Whether it is a whole node.
    #[must_use]
    pub fn is_node(self) -> bool {
        matches!(self, Self::Node | Self::Source | Self::Receiver)
    }
}

impl FaultSpec {
    /// Milliseconds until it is over by itself; 0 for what does not last.
    #[must_use]
    pub fn lasts_ms(&self) -> u64 {
        (self.for_s.unwrap_or(0.0) * 1e3) as u64
    }
}

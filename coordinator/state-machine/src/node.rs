//! The replicated state of nodes: the machines whose agents offer worker slots.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::JobId;
use convoy_common::scheduling::EPHEMERAL_LABEL;
use serde::{Deserialize, Serialize};

use crate::text::truncate_reason;

/// Identifies one agent process. Chosen at random on start-up, so incarnations are not ordered.
pub type AgentIncarnation = u64;

/// A machine with an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The incarnation of the current agent.
    pub incarnation: AgentIncarnation,
    pub offer: NodeOffer,
    pub state: NodeState,
    /// Replaced agent incarnations, which are rejected if they reconnect.
    pub retired: BTreeSet<AgentIncarnation>,
    /// The reason for a requested drain, until the drain is ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drained: Option<String>,
    /// Why the agent is shutting down. Cleared by its next incarnation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leaving: Option<String>,
    /// Whether the node is lost because its certificate was revoked. Cleared when it registers
    /// again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_revoked: bool,
    /// The latest jobs that had a slow worker here, newest last. The list is cleared when a new
    /// agent registers or a drain ends, since either usually follows a repair.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slow_jobs: Vec<SlowJob>,
    /// The faults because of which the agent keeps slots out of use until an admin clears them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
}

/// See [`Node::slow_jobs`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowJob {
    pub job: JobId,
    pub unix_ms: u64,
    /// Whether the worker was slow because it waited for data. Such an entry makes only this job,
    /// and no other, choose the node last.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waits_for_data: bool,
}

/// The resources and properties that an agent registers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeOffer {
    /// The number of workers that can run at once, each with its own device.
    pub slots: u32,
    /// The address at which other nodes reach this node's workers.
    pub advertised_host: String,
    /// Labels set by the node's operator.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The name of the agent's build.
    #[serde(default)]
    pub build: String,
    /// The protocol that the agent speaks.
    #[serde(default)]
    pub protocol_version: u32,
    /// The memory limit per worker, if any.
    #[serde(default)]
    pub worker_memory_bytes: Option<u64>,
    /// The `host:port` at which other agents read checkpoints; empty if this agent copies none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub copies_address: String,
    /// Slots that can't be used now, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub withheld: Option<WithheldSlots>,
    /// Whether its agent authenticated with a certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_certificate: bool,
}

/// Slots in which the agent can't start a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithheldSlots {
    /// The number of unusable slots. It does not refer to particular slot indexes.
    pub slots: u32,
    pub reason: String,
}

/// Whether a node can be used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    /// The agent is in contact.
    Alive,
    /// The agent is unreachable. Its workers may still be running.
    Lost { reason: String },
}

impl WithheldSlots {
    /// `None` if `slots` is 0. A long reason is truncated.
    #[must_use]
    pub fn new(slots: u32, reason: String) -> Option<Self> {
        let reason = truncate_reason(reason);
        (slots > 0).then_some(Self { slots, reason })
    }
}

impl Node {
    /// Whether new workers may be placed on this node.
    #[must_use]
    pub fn accepts_workers(&self) -> bool {
        self.is_in_service() && self.usable_slots() > 0
    }

    /// The offered slots minus the withheld ones.
    #[must_use]
    pub fn usable_slots(&self) -> u32 {
        let withheld = self.offer.withheld.as_ref();
        let withheld = withheld.map_or(0, |withheld| withheld.slots);
        self.offer.slots.saturating_sub(withheld)
    }

    /// Whether the node is alive and not draining. It can then store copies, even if it can't start
    /// workers.
    #[must_use]
    pub fn is_in_service(&self) -> bool {
        self.is_alive() && self.drain_reason().is_none()
    }

    /// Whether its machine may vanish with its disk at any time. Other nodes are *stable*.
    #[must_use]
    pub fn is_ephemeral(&self) -> bool {
        let (name, value) = EPHEMERAL_LABEL;
        self.offer.labels.get(name).is_some_and(|own| own == value)
    }

    /// Whether the node's disk is about to become unavailable, so that its files must be copied to
    /// other nodes. A stable node whose agent merely shuts down keeps its disk.
    #[must_use]
    pub fn needs_evacuation(&self) -> bool {
        self.drained.is_some() || (self.leaving.is_some() && self.is_ephemeral())
    }

    /// Why the node is draining, if it is: its workers leave and no new ones are placed.
    #[must_use]
    pub fn drain_reason(&self) -> Option<&str> {
        self.leaving.as_deref().or(self.drained.as_deref())
    }

    /// Whether the agent is in contact.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        match self.state {
            NodeState::Alive => true,
            NodeState::Lost { .. } => false,
        }
    }
}

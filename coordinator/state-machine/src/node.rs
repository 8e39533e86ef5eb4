//! Machines that offer worker slots.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::text::cut_reason;

/// One life of an agent process: a random number that it draws at its start, so it can only be told apart, not ordered.
pub type AgentIncarnation = u64;

/// A machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The life of the agent that speaks for it.
    pub incarnation: AgentIncarnation,
    /// What that agent offers.
    pub offer: NodeOffer,
    /// Whether its agent is heard.
    pub state: NodeState,
    /// Lives of its agent that were replaced; one that comes back is refused.
    pub retired: BTreeSet<AgentIncarnation>,
    /// Why its workers leave it, if someone wanted that: until it is undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drained: Option<String>,
    /// Why its agent is about to go, if it is: until its next life.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leaving: Option<String>,
    /// Whether it is lost because its certificate was revoked: until it registers again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_revoked: bool,
}

/// What an agent offers, and what it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeOffer {
    /// Device slots: workers that it can run at the same time, each with a device of its own.
    pub slots: u32,
    /// Address that other nodes reach its workers at.
    pub advertised_host: String,
    /// What its owner says about it, for people and tools.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// How the agent's build names itself.
    #[serde(default)]
    pub build: String,
    /// The protocol that the agent speaks.
    #[serde(default)]
    pub protocol_version: u32,
    /// Bytes of memory that each worker may use; none leaves it to the machine.
    #[serde(default)]
    pub worker_memory_bytes: Option<u64>,
    /// Where other agents read its checkpoints, as `host:port`; empty if it copies none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub copies_address: String,
    /// Slots that can't be used now, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub withheld: Option<Withheld>,
    /// Whether its agent authenticated with a certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_certificate: bool,
}

/// Slots in which no worker can be started, as the agent found out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withheld {
    /// So many, whichever.
    pub slots: u32,
    /// One sentence.
    pub reason: String,
}

/// Whether a node can be used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    /// Its agent is heard.
    Alive,
    /// Its agent is not; workers that were running may still be.
    Lost {
        /// One sentence.
        reason: String,
    },
}

impl Withheld {
    /// None where all slots can be used. A long reason is cut.
    #[must_use]
    pub fn of(slots: u32, reason: String) -> Option<Self> {
        let reason = cut_reason(reason);
        (slots > 0).then_some(Self { slots, reason })
    }
}

impl Node {
    /// Whether new workers may be placed on it.
    #[must_use]
    pub fn takes_workers(&self) -> bool {
        self.is_alive() && self.drains().is_none() && self.usable_slots() > 0
    }

    /// Workers that can run on it at the same time, as things stand.
    #[must_use]
    pub fn usable_slots(&self) -> u32 {
        let withheld = self.offer.withheld.as_ref();
        let withheld = withheld.map_or(0, |withheld| withheld.slots);
        self.offer.slots.saturating_sub(withheld)
    }

    /// Whether what is copied to it is likely to stay in reach, also where no worker can start.
    #[must_use]
    pub fn stays(&self) -> bool {
        self.is_alive() && self.drains().is_none()
    }

    /// Why its workers leave it, and no others are placed on it; none while that is not so.
    #[must_use]
    pub fn drains(&self) -> Option<&str> {
        self.leaving.as_deref().or(self.drained.as_deref())
    }

    /// Whether its agent is heard.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        match self.state {
            NodeState::Alive => true,
            NodeState::Lost { .. } => false,
        }
    }
}

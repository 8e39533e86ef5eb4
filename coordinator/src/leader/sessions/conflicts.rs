//! Resolves conflicts between two agents that claim the same node id: the registered agent keeps
//! the id as long as it sends heartbeats.
//!
//! When an agent restarts, its old session has normally ended. If it has not (after a power loss,
//! for example), the new agent waits until the old one either sends a heartbeat or times out.

use std::collections::BTreeMap;

use convoy_common::ids::NodeId;
use convoy_state_machine::Cluster;
use convoy_state_machine::time::MonotonicTime;

use super::{AgentSession, Sessions};
use crate::leader::{AgentAttach, LeaderError};

/// Two heartbeat periods. If a message from the registered agent arrives this long after another
/// agent's request to register, it was also sent after that request, so the registered agent is
/// alive.
const LIVENESS_MARGIN_MS: u64 = 1_000;

/// How long agents take to reconnect to a new leader.
const RECONNECT_MS: u64 = 2_000;

/// New agents that are waiting to learn whether their node id is free.
#[derive(Debug, Default)]
pub(super) struct AgentConflicts {
    waiting: BTreeMap<NodeId, PendingRegistration>,
    term_start: MonotonicTime,
}

/// An agent's pending request to register under a node id.
#[derive(Debug)]
struct PendingRegistration {
    attach: AgentAttach,
    since: MonotonicTime,
}

/// Whether another agent is using a claimed node id.
enum NodeOwner {
    None,
    /// Another agent is registered, but may be dead or about to reconnect.
    Unknown,
    /// Another agent is alive at this address.
    Alive(String),
}

impl AgentConflicts {
    pub(super) fn begin_term(&mut self, now: MonotonicTime) {
        self.term_start = now;
    }

    /// Called on losing leadership.
    pub(super) fn reject_all(&mut self, error: &LeaderError) {
        for registration in std::mem::take(&mut self.waiting).into_values() {
            registration.attach.reply.send(Err(error.clone()));
        }
    }
}

impl Sessions {
    /// Returns `attach` if the agent may register now. Otherwise the request is rejected, or queued
    /// while another agent may own the node id.
    pub(in crate::leader) fn admit(
        &mut self,
        attach: AgentAttach,
        cluster: &Cluster,
        now: MonotonicTime,
    ) -> Option<AgentAttach> {
        let agent = &attach.hello.agent;
        let mut since = now;
        if let Some(previous) = self.conflicts.waiting.remove(&agent.node) {
            if previous.attach.hello.agent == *agent {
                // The same agent is retrying, so its wait continues.
                since = previous.since;
            } else {
                let reason = format!("another agent is also registering as node {}", agent.node);
                previous
                    .attach
                    .reply
                    .send(Err(LeaderError::RetryLater(reason)));
            }
        }
        self.resolve_registration(PendingRegistration { attach, since }, cluster, now)
    }

    /// Checks the queued requests again and returns those that may now register.
    pub(in crate::leader) fn admit_waiting(
        &mut self,
        cluster: &Cluster,
        now: MonotonicTime,
    ) -> Vec<AgentAttach> {
        let waiting = std::mem::take(&mut self.conflicts.waiting).into_values();
        let waiting = waiting.filter(|registration| registration.attach.reply.is_awaited());
        waiting
            .filter_map(|registration| self.resolve_registration(registration, cluster, now))
            .collect()
    }

    /// Returns the request if the node id is free, queues it if that is unknown, or rejects it.
    fn resolve_registration(
        &mut self,
        registration: PendingRegistration,
        cluster: &Cluster,
        now: MonotonicTime,
    ) -> Option<AgentAttach> {
        match self.node_owner(&registration, cluster, now) {
            NodeOwner::None => return Some(registration.attach),
            NodeOwner::Unknown => {
                let node = registration.attach.hello.agent.node.clone();
                self.conflicts.waiting.insert(node, registration);
            }
            NodeOwner::Alive(owner_address) => {
                let AgentAttach {
                    hello,
                    remote_address,
                    reply,
                    ..
                } = registration.attach;
                let remote_address =
                    remote_address.map(|remote_address| remote_address.to_string());
                let error = LeaderError::DuplicateAgent {
                    node: hello.agent.node,
                    existing_address: owner_address,
                    new_address: remote_address.unwrap_or(hello.offer.advertised_host),
                };
                tracing::warn!(refused = %error, "rejected an agent's registration");
                reply.send(Err(error));
            }
        }
        None
    }

    fn node_owner(
        &self,
        registration: &PendingRegistration,
        cluster: &Cluster,
        now: MonotonicTime,
    ) -> NodeOwner {
        let agent = &registration.attach.hello.agent;
        let Some(node) = cluster.node(&agent.node) else {
            return NodeOwner::None;
        };
        let session = self.agent(&agent.node);
        // An agent that announced it is leaving no longer counts as the owner.
        let is_other = |session: &&AgentSession| {
            session.incarnation != agent.incarnation && session.leave_reason.is_none()
        };
        let Some(other) = session.filter(is_other) else {
            // No other agent is connected, but just after an election the registered one may be
            // about to reconnect. Agents that shut down with their coordinator never do.
            let may_reconnect = !self.stops_agents
                && node.incarnation != agent.incarnation
                && node.is_alive()
                && node.leaving.is_none()
                && now.ms_since(self.conflicts.term_start) < RECONNECT_MS;
            if may_reconnect && session.is_none() {
                return NodeOwner::Unknown;
            }
            return NodeOwner::None;
        };
        let silent_ms = self.silent_ms(&agent.node, now);
        let waited_ms = now.ms_since(registration.since);
        // How long after the request the owner's last message arrived; 0 if it arrived before.
        let seen_after_ms = silent_ms.map_or(0, |silent_ms| waited_ms.saturating_sub(silent_ms));
        if seen_after_ms < LIVENESS_MARGIN_MS {
            return NodeOwner::Unknown;
        }
        let from = other.remote_address.map(|from| from.to_string());
        NodeOwner::Alive(from.unwrap_or_else(|| node.offer.advertised_host.clone()))
    }
}

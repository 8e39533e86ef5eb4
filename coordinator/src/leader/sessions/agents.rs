//! The leader's agent sessions, and the commands that it proposes when an agent changes its offer
//! (the slots, labels and addresses of its node), leaves or times out.
//!
//! **Invariant:** if an agent is connected, then either it is leaving or its node is alive in the
//! replicated state. If an agent reconnects while `NodeLost` is in flight and that command commits
//! last, the session is closed and the agent registers again.

use convoy_common::ids::NodeId;
use convoy_state_machine::command::AgentRef;
use convoy_state_machine::node::{NodeState, WithheldSlots};
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Cluster, Command};

use super::{AgentSession, MAX_QUEUED_DIRECTIVES, Peer, SessionId, Sessions};
use crate::leader::proposals::{Proposals, Waiter};
use crate::leader::{DetachReason, LeaderError};

impl AgentSession {
    pub(in crate::leader) fn agent_ref(&self, node: &NodeId) -> AgentRef {
        AgentRef {
            node: node.clone(),
            incarnation: self.incarnation,
        }
    }

    /// Proposes the agent's offer if it differs from the stored one.
    fn sync_offer(&self, node: &NodeId, cluster: &Cluster, proposals: &mut Proposals) {
        let stored = cluster.node(node).map(|stored| &stored.offer);
        if stored != Some(&self.offer) {
            let (agent, offer) = (self.agent_ref(node), self.offer.clone());
            proposals.propose(Command::RegisterNode { agent, offer }, Waiter::Nobody);
        }
    }
}

impl Sessions {
    pub(in crate::leader) fn agent(&self, node: &NodeId) -> Option<&AgentSession> {
        self.agents.get(node)
    }

    pub(in crate::leader) fn agent_mut(&mut self, node: &NodeId) -> Option<&mut AgentSession> {
        self.agents.get_mut(node)
    }

    pub(in crate::leader) fn agents(&self) -> impl Iterator<Item = (&NodeId, &AgentSession)> {
        self.agents.iter()
    }

    /// The current session of the node's agent, if its id is `session`.
    pub(in crate::leader) fn agent_with_session(
        &self,
        node: &NodeId,
        session: SessionId,
    ) -> Option<&AgentSession> {
        self.agents.get(node).filter(|agent| agent.id == session)
    }

    /// Registers an agent's session and closes the node's previous one, if any.
    pub(in crate::leader) fn attach_agent(
        &mut self,
        node: &NodeId,
        new: AgentSession,
        now: MonotonicTime,
    ) {
        self.mark_seen(Peer::Node(node.clone()), now);
        self.agents_to_sync.insert(node.clone());
        let incarnation = new.incarnation;
        if let Some(old) = self.agents.insert(node.clone(), new) {
            let peer = agent_name(node);
            old.outbound.close(match old.incarnation == incarnation {
                // The same process connected twice. Its abandoned connection may have arrived after
                // its retry, so the one closed here may be the live one: let it retry.
                true => LeaderError::RetryLater(format!(
                    "{peer} connected twice, so one connection was closed"
                )),
                false => LeaderError::Replaced { peer },
            });
        }
    }

    pub(in crate::leader) fn on_agent_leaving(
        &mut self,
        agent: AgentRef,
        reason: &str,
        proposals: &mut Proposals,
    ) {
        let reason = format!("its agent was stopped: {reason}");
        if let Some(session) = self.agents.get_mut(&agent.node) {
            session.leave_reason = Some(reason.clone());
            self.agents_to_sync.insert(agent.node.clone());
        }
        proposals.propose(Command::AgentLeaves { agent, reason }, Waiter::Nobody);
    }

    /// Records which slots the agent reports as unusable (outer `None`: not reported). Placement of
    /// new jobs uses this at once; everything else waits until the offer is committed.
    pub(in crate::leader) fn update_withheld(
        &mut self,
        node: &NodeId,
        withheld: Option<Option<WithheldSlots>>,
        cluster: &Cluster,
        proposals: &mut Proposals,
    ) {
        if let (Some(session), Some(withheld)) = (self.agents.get_mut(node), withheld) {
            if session.offer.withheld != withheld {
                tracing::info!(%node, ?withheld, "the usable slots have changed");
                session.offer.withheld = withheld;
            }
            session.sync_offer(node, cluster, proposals);
        }
    }

    /// Removes an ended session. The agent may reconnect, so the node is lost only after a
    /// heartbeat timeout, unless the agent announced that it is leaving.
    pub(in crate::leader) fn on_agent_detached(
        &mut self,
        node: &NodeId,
        session: SessionId,
        cause: &DetachReason,
        proposals: &mut Proposals,
    ) {
        if self.agent_with_session(node, session).is_none() {
            return;
        }
        let Some(session) = self.agents.remove(node) else {
            return;
        };
        let agent = session.agent_ref(node);
        match cause {
            DetachReason::Rotation => return,
            DetachReason::Closed(reason) => tracing::info!(%node, reason, "agent's session ended"),
            DetachReason::Invalid(reason) => {
                tracing::warn!(%node, reason, "agent sent an invalid report");
                // The agent keeps its workers, and opens a new session.
                let error = LeaderError::RetryLater(reason.clone());
                session.outbound.close(error);
            }
        }
        if let Some(reason) = session.leave_reason {
            proposals.propose(Command::NodeLost { agent, reason }, Waiter::Nobody);
        }
    }

    pub(in crate::leader) fn on_agent_timeout(
        &mut self,
        node: NodeId,
        silent_ms: u64,
        cluster: &Cluster,
        proposals: &mut Proposals,
    ) {
        let peer = agent_name(&node);
        self.close_agent(&node, LeaderError::Silent { peer, silent_ms });
        let Some(incarnation) = cluster.node(&node).map(|node| node.incarnation) else {
            return;
        };
        // This is shown for as long as the node is lost, so a duration would soon be wrong.
        let reason = "no heartbeat from its agent".to_owned();
        let agent = AgentRef { node, incarnation };
        proposals.propose(Command::NodeLost { agent, reason }, Waiter::Nobody);
    }

    /// Called after a node was declared lost. If its agent reconnected before that was committed,
    /// closes the session so that the agent registers again.
    pub(in crate::leader) fn force_reregistration(&mut self, node: &NodeId, cluster: &Cluster) {
        let stored = cluster.node(node).map(|stored| &stored.state);
        let Some(NodeState::Lost { reason }) = stored else {
            return;
        };
        // A leaving agent must not register again.
        let has_reconnected = |agent: &AgentSession| agent.leave_reason.is_none();
        if self.agents.get(node).is_some_and(has_reconnected) {
            let (peer, reason) = (agent_name(node), reason.clone());
            tracing::info!(%peer, reason, "an agent was evicted while reconnecting, and must register again");
            self.close_agent(node, LeaderError::Evicted { peer, reason });
        }
    }

    pub(in crate::leader) fn drop_slow_agent(&mut self, node: &NodeId) {
        let (peer, queued) = (agent_name(node), MAX_QUEUED_DIRECTIVES);
        tracing::warn!(%peer, queued, "disconnected an agent that is not reading its messages fast enough");
        self.close_agent(node, LeaderError::Slow { peer, queued });
    }

    fn close_agent(&mut self, node: &NodeId, error: LeaderError) {
        if let Some(agent) = self.agents.remove(node) {
            agent.outbound.close(error);
        }
    }
}

pub(in crate::leader) fn agent_name(node: &NodeId) -> String {
    format!("the agent of node {node}")
}

//! Agents that are in session, and what their words mean for the state.
//!
//! **Invariant:** an agent in session belongs to a node that the state holds alive, or is leaving. It may come back while its node is being given up on, and
//! that be committed after its registration: such a session is ended, and the agent registers anew.

use convoy_common::ids::NodeId;
use convoy_state_machine::command::AgentRef;
use convoy_state_machine::node::{NodeState, WithheldSlots};
use convoy_state_machine::time::{MonotonicTime, Seconds};
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Cluster, Command};

use super::{AgentSession, Peer, QUEUED_DIRECTIVES, SessionId, Sessions};
use crate::leader::proposals::{Proposals, Waiting};
use crate::leader::{Detached, Refused, WireLoad};

impl AgentSession {
    pub(in crate::leader) fn agent_ref(&self, node: &NodeId) -> AgentRef {
        AgentRef {
            node: node.clone(),
            incarnation: self.incarnation,
        }
    }

    /// Has the state keep what the agent offers, as far as a cluster of its version does.
    fn offer_again(&self, node: &NodeId, cluster: &Cluster, proposals: &mut Proposals) {
        let known = cluster.node(node).map(|known| &known.offer);
        if cluster.version() >= ClusterVersion::RESUMABLE && known != Some(&self.offer) {
            let (agent, offer) = (self.agent_ref(node), self.offer.clone());
            proposals.propose(Command::RegisterNode { agent, offer }, Waiting::Nobody);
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

    /// The node's agent, if this is its session.
    pub(in crate::leader) fn agent_in(
        &self,
        node: &NodeId,
        session: SessionId,
    ) -> Option<&AgentSession> {
        self.agents.get(node).filter(|agent| agent.id == session)
    }

    /// A session takes the place of the older one of the node's agent, if there is one.
    pub(in crate::leader) fn attach_agent(
        &mut self,
        node: &NodeId,
        new: AgentSession,
        now: MonotonicTime,
    ) {
        self.heard(Peer::Node(node.clone()), now);
        self.unsettled.insert(node.clone());
        let incarnation = new.incarnation;
        if let Some(old) = self.agents.insert(node.clone(), new) {
            let peer = agent_name(node);
            old.outbound.close(match old.incarnation == incarnation {
                // An attempt that it gave up may arrive after the next one; then it must try again.
                true => Refused::NotNow(format!("{peer} opened two sessions")),
                false => Refused::Replaced { peer },
            });
        }
    }

    pub(in crate::leader) fn keep_load(&mut self, node: &NodeId, load: Option<WireLoad>) {
        if let Some(session) = self.agents.get_mut(node).filter(|_| load.is_some()) {
            session.load = load;
        }
    }

    /// An agent said that it goes.
    pub(in crate::leader) fn agent_leaves(
        &mut self,
        agent: AgentRef,
        reason: &str,
        cluster: &Cluster,
        proposals: &mut Proposals,
    ) {
        let reason = format!("its agent leaves: {reason}");
        if let Some(session) = self.agents.get_mut(&agent.node) {
            session.leaves = Some(reason.clone());
            self.unsettled.insert(agent.node.clone());
        }
        let command = if cluster.version() >= ClusterVersion::ELASTIC {
            Command::AgentLeaves { agent, reason }
        } else {
            Command::NodeLost { agent, reason }
        };
        proposals.propose(command, Waiting::Nobody);
    }

    /// An agent may say which slots can't be used now. New jobs are placed by that at once; everything else goes by the state, which has to
    /// learn it.
    pub(in crate::leader) fn keep_withheld(
        &mut self,
        node: &NodeId,
        withheld: Option<Option<WithheldSlots>>,
        cluster: &Cluster,
        proposals: &mut Proposals,
    ) {
        if let (Some(session), Some(withheld)) = (self.agents.get_mut(node), withheld) {
            if session.offer.withheld != withheld {
                tracing::info!(%node, ?withheld, "other slots can be used than before");
                session.offer.withheld = withheld;
            }
            session.offer_again(node, cluster, proposals);
        }
    }

    /// The state keeps more of what agents offer than before.
    pub(in crate::leader) fn offer_again(&self, cluster: &Cluster, proposals: &mut Proposals) {
        for (node, session) in &self.agents {
            session.offer_again(node, cluster, proposals);
        }
    }

    /// The agent may come back: only its silence makes the node lost, unless it said that it leaves.
    pub(in crate::leader) fn agent_detached(
        &mut self,
        node: &NodeId,
        session: SessionId,
        why: &Detached,
        proposals: &mut Proposals,
    ) {
        if self.agent_in(node, session).is_none() {
            return;
        }
        let Some(session) = self.agents.remove(node) else {
            return;
        };
        let agent = session.agent_ref(node);
        match why {
            Detached::Ended(reason) => tracing::info!(%node, reason, "agent's session ended"),
            Detached::Invalid(reason) => {
                tracing::warn!(%node, reason, "agent sent an invalid report");
                session.outbound.close(Refused::Invalid(reason.clone()));
            }
        }
        if let Some(reason) = session.leaves {
            proposals.propose(Command::NodeLost { agent, reason }, Waiting::Nobody);
        }
    }

    pub(in crate::leader) fn agent_silent(
        &mut self,
        node: NodeId,
        silent_ms: u64,
        cluster: &Cluster,
        proposals: &mut Proposals,
    ) {
        let peer = agent_name(&node);
        self.close_agent(&node, Refused::Silent { peer, silent_ms });
        let Some(incarnation) = cluster.node(&node).map(|node| node.incarnation) else {
            return;
        };
        let silent = Seconds { ms: silent_ms };
        let reason = format!("no heartbeat from its agent for {silent}");
        let agent = AgentRef { node, incarnation };
        proposals.propose(Command::NodeLost { agent, reason }, Waiting::Nobody);
    }

    /// A node is given up on. Its agent may have come back meanwhile, and the verdict be committed last: then it has to register again.
    pub(in crate::leader) fn call_again(&mut self, node: &NodeId, cluster: &Cluster) {
        let known = cluster.node(node).map(|known| &known.state);
        let Some(NodeState::Lost { reason }) = known else {
            return;
        };
        // One that leaves is not to come back.
        let is_back = |agent: &AgentSession| agent.leaves.is_none();
        if self.agents.get(node).is_some_and(is_back) {
            let (peer, reason) = (agent_name(node), reason.clone());
            tracing::info!(%peer, reason, "evicted while it came back, has to register again");
            self.close_agent(node, Refused::GivenUp { peer, reason });
        }
    }

    pub(in crate::leader) fn drop_slow_agent(&mut self, node: &NodeId) {
        let (peer, queued) = (agent_name(node), QUEUED_DIRECTIVES);
        tracing::warn!(%peer, queued, "too slow, dropped");
        self.close_agent(node, Refused::Slow { peer, queued });
    }

    fn close_agent(&mut self, node: &NodeId, why: Refused) {
        if let Some(agent) = self.agents.remove(node) {
            agent.outbound.close(why);
        }
    }
}

pub(in crate::leader) fn agent_name(node: &NodeId) -> String {
    format!("the agent of node {node}")
}

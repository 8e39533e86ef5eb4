//! Agents that call themselves a node that has an agent: whoever has it and answers keeps it.
//!
//! An agent that was started again finds its predecessor's session ended, as a rule. Where nobody told, as when a host lost its power,
//! the predecessor has to be heard, or the newcomer takes its place.

use std::collections::BTreeMap;

use convoy_common::ids::NodeId;
use convoy_state_machine::Cluster;
use convoy_state_machine::time::MonotonicTime;

use super::{AgentSession, Sessions};
use crate::leader::{AgentAttach, Refused};

/// Twice the time between heartbeats: what is heard so long after a newcomer came was said after that.
const ANSWER_MS: u64 = 1_000;

/// Agents have found the next leader by then.
const RETURN_MS: u64 = 2_000;

/// Newcomers that wait until it is known whether their node is free.
#[derive(Debug, Default)]
pub(super) struct Rivals {
    waiting: BTreeMap<NodeId, Rival>,
    leads_since: MonotonicTime,
}

#[derive(Debug)]
struct Rival {
    attach: AgentAttach,
    since: MonotonicTime,
}

/// Who has a node.
enum Holder {
    /// Nobody else.
    None,
    /// Perhaps somebody who is gone, or comes back.
    Unclear,
    /// Somebody who answers, at this address.
    Answers(String),
}

impl Rivals {
    pub(super) fn begin_term(&mut self, now: MonotonicTime) {
        self.leads_since = now;
    }

    /// This coordinator leads no longer.
    pub(super) fn refuse_all(&mut self, why: &Refused) {
        for rival in std::mem::take(&mut self.waiting).into_values() {
            rival.attach.reply.give(Err(why.clone()));
        }
    }
}

impl Sessions {
    /// Gives an agent back that may register. It waits here while somebody else may have its node.
    pub(in crate::leader) fn admit(
        &mut self,
        attach: AgentAttach,
        cluster: &Cluster,
        now: MonotonicTime,
    ) -> Option<AgentAttach> {
        let agent = &attach.hello.agent;
        let mut since = now;
        if let Some(known) = self.rivals.waiting.remove(&agent.node) {
            if known.attach.hello.agent == *agent {
                since = known.since;
            } else {
                let why = format!("another agent wants to be node {} too", agent.node);
                known.attach.reply.give(Err(Refused::NotNow(why)));
            }
        }
        self.judge(Rival { attach, since }, cluster, now)
    }

    /// Gives those of the waiting back of whom it is known by now that they may register.
    pub(in crate::leader) fn admit_waiting(
        &mut self,
        cluster: &Cluster,
        now: MonotonicTime,
    ) -> Vec<AgentAttach> {
        let waiting = std::mem::take(&mut self.rivals.waiting).into_values();
        let waiting = waiting.filter(|rival| rival.attach.reply.is_awaited());
        waiting
            .filter_map(|rival| self.judge(rival, cluster, now))
            .collect()
    }

    fn judge(
        &mut self,
        rival: Rival,
        cluster: &Cluster,
        now: MonotonicTime,
    ) -> Option<AgentAttach> {
        match self.holder(&rival, cluster, now) {
            Holder::None => return Some(rival.attach),
            Holder::Unclear => {
                let node = rival.attach.hello.agent.node.clone();
                self.rivals.waiting.insert(node, rival);
            }
            Holder::Answers(holder) => {
                let AgentAttach {
                    hello, from, reply, ..
                } = rival.attach;
                let from = from.map(|from| from.to_string());
                let refused = Refused::SameNode {
                    node: hello.agent.node,
                    holder,
                    newcomer: from.unwrap_or(hello.offer.advertised_host),
                };
                tracing::warn!(%refused, "agent refused");
                reply.give(Err(refused));
            }
        }
        None
    }

    fn holder(&self, rival: &Rival, cluster: &Cluster, now: MonotonicTime) -> Holder {
        let agent = &rival.attach.hello.agent;
        let Some(known) = cluster.node(&agent.node) else {
            return Holder::None;
        };
        let session = self.agent(&agent.node);
        // One that said that it leaves has done so, or is about to.
        let is_other = |session: &&AgentSession| {
            session.incarnation != agent.incarnation && session.leaves.is_none()
        };
        let Some(other) = session.filter(is_other) else {
            // Agents that end with their coordinator don't come back to the next one.
            let may_return = !self.ends_agents
                && known.incarnation != agent.incarnation
                && known.is_alive()
                && known.leaving.is_none()
                && now.ms_since(self.rivals.leads_since) < RETURN_MS;
            return match may_return && session.is_none() {
                true => Holder::Unclear,
                false => Holder::None,
            };
        };
        let silent_ms = self.silent_ms(&agent.node, now);
        let waited_ms = now.ms_since(rival.since);
        if waited_ms < silent_ms.unwrap_or(waited_ms).saturating_add(ANSWER_MS) {
            return Holder::Unclear;
        }
        let from = other.from.map(|from| from.to_string());
        Holder::Answers(from.unwrap_or_else(|| known.offer.advertised_host.clone()))
    }
}

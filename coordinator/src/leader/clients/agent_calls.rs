//! Request/response calls from the leader to agents, over their sessions. A request id matches each
//! response to the client that is waiting for it.

use std::collections::BTreeMap;

use convoy_common::ids::NodeId;
use convoy_state_machine::Cluster;
use convoy_state_machine::node::NodeState;
use convoy_state_machine::time::{MonotonicTime, Seconds};

use crate::leader::sessions::{DirectiveSendError, SessionId, Sessions};
use crate::leader::{AgentDirective, LeaderError, Reply};

/// The calls in flight. `S` describes a call's subject, and `T` is the type of its response.
#[derive(Debug)]
pub(super) struct AgentCalls<S, T> {
    last_id: u64,
    pending: BTreeMap<u64, (SessionId, AgentCall<S, T>)>,
}

#[derive(Debug)]
pub(super) struct AgentCall<S, T> {
    pub(super) subject: S,
    pub(super) node: NodeId,
    pub(super) sent_at: MonotonicTime,
    pub(super) reply: Reply<T>,
}

/// Why a call wasn't sent.
pub(super) enum CallSendError {
    NoSession,
    /// The agent already has the maximum number of calls in flight.
    Busy,
    /// The agent's session has just ended.
    Disconnected,
    /// The agent is behind in reading its directives.
    QueueFull,
}

impl<S, T> Default for AgentCalls<S, T> {
    fn default() -> Self {
        Self {
            last_id: 0,
            pending: BTreeMap::new(),
        }
    }
}

impl<S, T> AgentCalls<S, T> {
    /// Puts the term into the ids, so that a response to an earlier leader can't match a new call.
    pub(super) fn begin_term(&mut self, term: u64) {
        self.last_id = term << 32;
    }

    /// Sends `directive(request_id)` to the node's agent, unless it already has `limit` calls in
    /// flight.
    pub(super) fn send(
        &mut self,
        call: AgentCall<S, T>,
        limit: usize,
        directive: impl FnOnce(u64) -> AgentDirective,
        sessions: &Sessions,
    ) -> Result<(), (AgentCall<S, T>, CallSendError)> {
        let Some(agent) = sessions.agent(&call.node) else {
            return Err((call, CallSendError::NoSession));
        };
        let others = self.pending.values();
        if others.filter(|(_, other)| other.node == call.node).count() >= limit {
            return Err((call, CallSendError::Busy));
        }
        self.last_id += 1;
        match agent.outbound.send(directive(self.last_id)) {
            Ok(()) => {
                self.pending.insert(self.last_id, (agent.id, call));
                Ok(())
            }
            Err(DirectiveSendError::Disconnected) => Err((call, CallSendError::Disconnected)),
            Err(DirectiveSendError::Full) => Err((call, CallSendError::QueueFull)),
        }
    }

    /// Removes the call that a response belongs to. `None` if it has expired or was sent in another
    /// session.
    pub(super) fn complete(
        &mut self,
        node: &NodeId,
        session: SessionId,
        request_id: u64,
    ) -> Option<AgentCall<S, T>> {
        let (call_session, call) = self.pending.get(&request_id)?;
        if call.node != *node || *call_session != session {
            return None;
        }
        self.pending.remove(&request_id).map(|(_, call)| call)
    }

    /// Removes the calls whose agent disconnected or timed out, and returns each with the reason.
    pub(super) fn take_expired(
        &mut self,
        timeout_ms: u64,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) -> Vec<(AgentCall<S, T>, String)> {
        let expired = self.pending.extract_if(.., |_, (session, call)| {
            sessions.agent_with_session(&call.node, *session).is_none()
                || now.ms_since(call.sent_at) >= timeout_ms
        });
        let with_reasons = expired.map(|(_, (session, call))| {
            let reason = match sessions.agent(&call.node) {
                None => unreachable_reason(&call.node, cluster),
                Some(agent) if agent.id == session => {
                    let limit = Seconds { ms: timeout_ms };
                    format!("its agent did not answer within {limit}")
                }
                Some(_) => "its agent disconnected".to_owned(),
            };
            (call, reason)
        });
        with_reasons.collect()
    }

    /// Fails all calls. Call on loss of leadership.
    pub(super) fn reject_all(&mut self, error: &LeaderError) {
        for (_, call) in std::mem::take(&mut self.pending).into_values() {
            call.reply.send(Err(error.clone()));
        }
    }
}

/// Explains why a node's agent has no session.
pub(super) fn unreachable_reason(node: &NodeId, cluster: &Cluster) -> String {
    match cluster.node(node).map(|node| &node.state) {
        Some(NodeState::Lost { reason }) => reason.clone(),
        Some(NodeState::Alive) => "its agent is not connected".to_owned(),
        None => "it is no longer in the cluster".to_owned(),
    }
}

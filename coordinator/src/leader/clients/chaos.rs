//! Relays a client's fault injection request to a node's agent, which decides whether to inject the
//! fault.

use convoy_common::ids::NodeId;
use convoy_state_machine::node::Node;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Cluster, Rejection};

use super::agent_calls::{AgentCall, AgentCalls, CallSendError, unreachable_reason};
use crate::leader::sessions::{SessionId, Sessions};
use crate::leader::{AgentDirective, LeaderError, Reply};

/// How long to wait for the agent's response. Some faults, such as filling a disk, take seconds.
const RESPONSE_TIMEOUT_MS: u64 = 12_000;

/// The limit on pending requests per agent. Every fault is instant or time-limited, so needing more
/// indicates a mistake.
const MAX_IN_FLIGHT: usize = 16;

const FORBIDDEN: &str = "its agent does not allow chaos: start it with --allow-chaos, or set allow_chaos = true in its configuration file";

/// An encoded fault. Only the agent interprets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WireFault(pub(crate) Vec<u8>);

/// Fault requests that await an agent's description of what it did.
#[derive(Debug, Default)]
pub(in crate::leader) struct FaultRequests(pub(super) AgentCalls<(), String>);

impl FaultRequests {
    /// Sends `fault` to the node's agent. `reply` is completed when the agent responds.
    pub(super) fn inject(
        &mut self,
        node: NodeId,
        fault: WireFault,
        reply: Reply<String>,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        let Some(record) = cluster.node(&node) else {
            return reply.send(Err(LeaderError::State(Rejection::UnknownNode { node })));
        };
        let agent = sessions.agent(&node);
        if agent.is_some_and(|agent| !agent.allows_chaos) {
            let reason = FORBIDDEN.to_owned();
            return reply.send(Err(LeaderError::FaultNotInjected { node, reason }));
        }
        let call = AgentCall {
            subject: (),
            node: node.clone(),
            sent_at: now,
            reply,
        };
        let directive = |request| {
            tracing::warn!(%node, "chaos test: asking a node's agent to inject a fault");
            AgentDirective::InjectFault { request, fault }
        };
        let result = self.0.send(call, MAX_IN_FLIGHT, directive, sessions);
        if let Err((AgentCall { reply, .. }, send_error)) = result {
            reply.send(Err(not_sent_error(node, record, &send_error, cluster)));
        }
    }

    pub(in crate::leader) fn on_response(
        &mut self,
        node: &NodeId,
        session: SessionId,
        request: u64,
        outcome: Result<String, String>,
    ) {
        if let Some(AgentCall { node, reply, .. }) = self.0.complete(node, session, request) {
            reply.send(outcome.map_err(|reason| LeaderError::FaultNotInjected { node, reason }));
        }
    }

    pub(super) fn expire(&mut self, cluster: &Cluster, sessions: &Sessions, now: MonotonicTime) {
        let expired = self
            .0
            .take_expired(RESPONSE_TIMEOUT_MS, cluster, sessions, now);
        for (AgentCall { node, reply, .. }, reason) in expired {
            reply.send(Err(LeaderError::FaultOutcomeUnknown { node, reason }));
        }
    }
}

fn not_sent_error(
    node: NodeId,
    record: &Node,
    send_error: &CallSendError,
    cluster: &Cluster,
) -> LeaderError {
    let reason = match send_error {
        // Retryable: after a leader change, an agent either reconnects shortly or is soon declared
        // lost.
        CallSendError::NoSession if record.is_alive() => {
            let reason = unreachable_reason(&node, cluster);
            return LeaderError::RetryLater(format!(
                "no fault was injected on node {node}: {reason}"
            ));
        }
        CallSendError::NoSession | CallSendError::Disconnected => {
            unreachable_reason(&node, cluster)
        }
        CallSendError::Busy => format!("its agent is already injecting {MAX_IN_FLIGHT} faults"),
        CallSendError::QueueFull => "its agent has too many pending requests".to_owned(),
    };
    LeaderError::FaultNotSent { node, reason }
}

//! Faults that someone wants to be caused on a node: the leader passes them on to its agent, which decides whether it obeys.

use convoy_common::ids::NodeId;
use convoy_state_machine::node::Node;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Cluster, Rejection};

use super::questions::{Question, Questions, Unasked, why_away};
use crate::leader::sessions::{SessionId, Sessions};
use crate::leader::{AgentDirective, Refused, Reply};

/// A disk that has to be filled first takes seconds.
const ANSWER_LIMIT_MS: u64 = 12_000;

/// Each ends at once or has an end, so that more are a mistake.
const MAX_UNDER_WAY: usize = 16;

const FORBIDDEN: &str = "its agent does not allow chaos: start it with --allow-chaos, or set allow_chaos = true in its configuration file";

/// A fault as it came over the wire. Only the agent has to know what it says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WireFault(pub(crate) Vec<u8>);

/// Faults that agents were told to cause, to be answered with what they did.
#[derive(Debug, Default)]
pub(in crate::leader) struct Disturbances(Questions<(), String>);

impl Disturbances {
    pub(super) fn begin_term(&mut self, term: u64) {
        self.0.begin_term(term);
    }

    /// Tells the agent of the node; the answer comes later.
    pub(super) fn disturb(
        &mut self,
        node: NodeId,
        fault: WireFault,
        reply: Reply<String>,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        let Some(known) = cluster.node(&node) else {
            return reply.give(Err(Refused::State(Rejection::UnknownNode { node })));
        };
        let agent = sessions.agent(&node);
        if agent.is_some_and(|agent| !agent.allows_chaos) {
            let why = FORBIDDEN.to_owned();
            return reply.give(Err(Refused::Undisturbed { node, why }));
        }
        let question = Question {
            about: (),
            node: node.clone(),
            since: now,
            reply,
        };
        let directive = |request| {
            tracing::warn!(%node, "a fault is caused on purpose");
            AgentDirective::Disturb { request, fault }
        };
        let asked = self.0.ask(question, MAX_UNDER_WAY, directive, sessions);
        if let Err((Question { reply, .. }, unasked)) = asked {
            reply.give(Err(untold(node, known, &unasked, cluster)));
        }
    }

    /// An agent obeyed, or says why not.
    pub(in crate::leader) fn answered(
        &mut self,
        node: &NodeId,
        session: SessionId,
        request: u64,
        done: Result<String, String>,
    ) {
        if let Some(Question { node, reply, .. }) = self.0.answered(node, session, request) {
            reply.give(done.map_err(|why| Refused::Undisturbed { node, why }));
        }
    }

    pub(super) fn give_up(&mut self, cluster: &Cluster, sessions: &Sessions, now: MonotonicTime) {
        let given_up = self.0.give_up(ANSWER_LIMIT_MS, cluster, sessions, now);
        for (Question { node, reply, .. }, why) in given_up {
            reply.give(Err(Refused::PerhapsDisturbed { node, why }));
        }
    }

    /// Faults of a leadership that is over. Their agents were told, and may have obeyed.
    pub(super) fn end_term(&mut self, undecided: &Refused) {
        for question in self.0.take_all() {
            question.reply.give(Err(undecided.clone()));
        }
    }
}

fn untold(node: NodeId, known: &Node, unasked: &Unasked, cluster: &Cluster) -> Refused {
    let why = match unasked {
        // After a change of leaders agents come back within a moment; who does not is lost soon.
        Unasked::NoSession if known.is_alive() => {
            let why = why_away(&node, cluster);
            return Refused::NotNow(format!("node {node} was not disturbed: {why}"));
        }
        Unasked::NoSession | Unasked::Gone => why_away(&node, cluster),
        Unasked::Busy => format!("its agent causes {MAX_UNDER_WAY} faults already"),
        Unasked::Slow => "its agent has other directives to read".to_owned(),
    };
    Refused::Untold { node, why }
}

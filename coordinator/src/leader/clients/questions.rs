//! Questions that an agent answers later: each has a number that names its answer.

use std::collections::BTreeMap;

use convoy_common::ids::NodeId;
use convoy_state_machine::Cluster;
use convoy_state_machine::node::NodeState;
use convoy_state_machine::time::{MonotonicTime, Seconds};

use crate::leader::sessions::{SessionId, Sessions, Unsent};
use crate::leader::{AgentDirective, Reply};

/// Questions that wait for agents, each about an `S` and to be answered with a `T`.
#[derive(Debug)]
pub(super) struct Questions<S, T> {
    /// The number of the newest.
    newest: u64,
    waiting: BTreeMap<u64, (SessionId, Question<S, T>)>,
}

/// One question.
#[derive(Debug)]
pub(super) struct Question<S, T> {
    pub(super) about: S,
    pub(super) node: NodeId,
    pub(super) since: MonotonicTime,
    pub(super) reply: Reply<T>,
}

/// Why an agent was not asked.
pub(super) enum Unasked {
    NoSession,
    /// It has as many questions as it may.
    Busy,
    /// Its session ended just now.
    Gone,
    /// It has other directives to read.
    Slow,
}

impl<S, T> Default for Questions<S, T> {
    fn default() -> Self {
        Self {
            newest: 0,
            waiting: BTreeMap::new(),
        }
    }
}

impl<S, T> Questions<S, T> {
    /// The answer to a leader of before must not be taken for one to this.
    pub(super) fn begin_term(&mut self, term: u64) {
        self.newest = term << 32;
    }

    /// Sends the agent of the node what `directive` makes of the question's number. It has at most `limit` questions.
    pub(super) fn ask(
        &mut self,
        question: Question<S, T>,
        limit: usize,
        directive: impl FnOnce(u64) -> AgentDirective,
        sessions: &Sessions,
    ) -> Result<(), (Question<S, T>, Unasked)> {
        let Some(agent) = sessions.agent(&question.node) else {
            return Err((question, Unasked::NoSession));
        };
        let others = self.waiting.values();
        if others
            .filter(|(_, other)| other.node == question.node)
            .count()
            >= limit
        {
            return Err((question, Unasked::Busy));
        }
        self.newest += 1;
        match agent.outbound.send(directive(self.newest)) {
            Ok(()) => {
                self.waiting.insert(self.newest, (agent.id, question));
                Ok(())
            }
            Err(Unsent::Gone) => Err((question, Unasked::Gone)),
            Err(Unsent::Slow) => Err((question, Unasked::Slow)),
        }
    }

    /// What an agent answers, if it was asked in this session and not given up meanwhile.
    pub(super) fn answered(
        &mut self,
        node: &NodeId,
        session: SessionId,
        number: u64,
    ) -> Option<Question<S, T>> {
        let (asked_in, question) = self.waiting.get(&number)?;
        if question.node != *node || *asked_in != session {
            return None;
        }
        self.waiting.remove(&number).map(|(_, question)| question)
    }

    /// Takes the questions whose agent went away or has not answered for so long, and says why they have no answer.
    pub(super) fn give_up(
        &mut self,
        limit_ms: u64,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) -> Vec<(Question<S, T>, String)> {
        let given_up = self.waiting.extract_if(.., |_, (session, question)| {
            sessions.agent_in(&question.node, *session).is_none()
                || now.ms_since(question.since) >= limit_ms
        });
        let explained = given_up.map(|(_, (session, question))| {
            let why = match sessions.agent(&question.node) {
                None => why_away(&question.node, cluster),
                Some(agent) if agent.id == session => {
                    let limit = Seconds { ms: limit_ms };
                    format!("its agent did not answer within {limit}")
                }
                Some(_) => "its agent's session ended meanwhile".to_owned(),
            };
            (question, why)
        });
        explained.collect()
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Question<S, T>> + use<S, T> {
        let waiting = std::mem::take(&mut self.waiting).into_values();
        waiting.map(|(_, question)| question)
    }
}

/// Why the agent of a node can't be asked.
pub(super) fn why_away(node: &NodeId, cluster: &Cluster) -> String {
    match cluster.node(node).map(|node| &node.state) {
        Some(NodeState::Lost { reason }) => reason.clone(),
        Some(NodeState::Alive) => "its agent has no session at the moment".to_owned(),
        None => "it is not known any more".to_owned(),
    }
}

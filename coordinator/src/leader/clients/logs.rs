//! Logs of workers and slices of checkpoints: a client asks the leader for a part, the leader asks the agent of the node that holds
//! it, and passes the answer on.
//!
//! **Invariant:** a part is asked for before it is sent. So nothing piles up here, whoever reads slowly, and one agent has
//! [`MAX_LOG_READS`] parts under way at most.

use convoy_common::ids::{JobId, NodeId, StepIndex, WorkerRef};
use convoy_common::limits::MAX_LOG_READS;
use convoy_state_machine::Cluster;
use convoy_state_machine::job::WorkerProcess;
use convoy_state_machine::node::Node;
use convoy_state_machine::time::MonotonicTime;

use super::questions::{Question, Questions, Unasked, why_away};
use crate::leader::sessions::{SessionId, Sessions};
use crate::leader::{AgentDirective, Refused, Reply};

/// Reading 64 KiB takes milliseconds, and so does a look for the last lines; a disk that takes longer is in trouble.
const ANSWER_LIMIT_MS: u64 = 5_000;

/// Part of a log, as it is asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogWanted {
    pub(crate) worker: WorkerRef,
    pub(crate) from: LogFrom,
}

/// Where a part begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogFrom {
    /// So many bytes after the log's beginning.
    Offset(u64),
    /// So many lines before its end.
    LastLines(u32),
}

/// Part of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogPart {
    /// Of the first byte.
    pub(crate) offset: u64,
    pub(crate) bytes: Vec<u8>,
    /// Of the whole log when this was read.
    pub(crate) length: u64,
    /// The worker had ended before this was read.
    pub(crate) is_complete: bool,
}

/// Parts of logs and slices that agents were asked for.
#[derive(Debug, Default)]
pub(in crate::leader) struct FileReads(Questions<ReadOf, LogPart>);

/// What an agent was asked to read.
#[derive(Debug)]
pub(super) enum ReadOf {
    Log { worker: WorkerRef, has_ended: bool },
    Slice { job: JobId, step: StepIndex },
}

/// How agents answer that know of logs alone.
const ONLY_LOGS: &str = "malformed message: no worker";

impl ReadOf {
    fn unasked(self, node: NodeId, unasked: &Unasked, cluster: &Cluster) -> Refused {
        match unasked {
            // After a change of leaders agents come back within a moment; who does not is lost soon.
            Unasked::NoSession if cluster.node(&node).is_some_and(Node::is_alive) => {
                Refused::NotNow(format!(
                    "the agent of node {node}, which is to read for this, has no session at the moment"
                ))
            }
            Unasked::NoSession | Unasked::Gone => {
                let why = why_away(&node, cluster);
                self.away(node, why)
            }
            Unasked::Busy => Refused::NotNow(format!(
                "the agent of node {node} reads {MAX_LOG_READS} files already"
            )),
            Unasked::Slow => Refused::NotNow(format!(
                "the agent of node {node} has other directives to read"
            )),
        }
    }

    /// The agent of the node can't be asked, or did not answer.
    fn away(self, node: NodeId, why: String) -> Refused {
        match self {
            Self::Log { worker, .. } => Refused::NodeAway { node, worker, why },
            Self::Slice { .. } => self.unread(node, why),
        }
    }

    /// The agent read nothing.
    pub(super) fn unread(self, node: NodeId, mut why: String) -> Refused {
        match self {
            Self::Log { worker, .. } => Refused::NoLog { node, worker, why },
            Self::Slice { job, step } => {
                if why == ONLY_LOGS {
                    why = "its agent is of an older build, which can't read checkpoints".to_owned();
                }
                Refused::NoSlice {
                    node,
                    job,
                    step,
                    why,
                }
            }
        }
    }

    fn has_ended(&self) -> bool {
        match self {
            Self::Log { has_ended, .. } => *has_ended,
            Self::Slice { .. } => true,
        }
    }
}

impl FileReads {
    pub(super) fn begin_term(&mut self, term: u64) {
        self.0.begin_term(term);
    }

    /// Asks the agent of the worker's node; the answer comes later.
    pub(super) fn read_log(
        &mut self,
        wanted: LogWanted,
        reply: Reply<LogPart>,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        let worker = wanted.worker.clone();
        let (node, has_ended, owner) = match cluster.current_worker(&worker) {
            Err(refusal) => return reply.give(Err(Refused::State(refusal))),
            Ok((job, assigned)) => {
                let has_ended = match assigned.process {
                    WorkerProcess::Ended(_) => true,
                    WorkerProcess::Assigned
                    | WorkerProcess::Started { .. }
                    | WorkerProcess::Evicted { .. } => false,
                };
                (
                    assigned.node.clone(),
                    has_ended,
                    job.owner_on(&assigned.node),
                )
            }
        };
        let question = Question {
            about: ReadOf::Log { worker, has_ended },
            node,
            since: now,
            reply,
        };
        let directive = |request| AgentDirective::ReadLog {
            request,
            wanted,
            owner,
        };
        self.ask(question, directive, cluster, sessions);
    }

    /// Sends the agent of the node what `directive` makes of the question's number.
    pub(super) fn ask(
        &mut self,
        question: Question<ReadOf, LogPart>,
        directive: impl FnOnce(u64) -> AgentDirective,
        cluster: &Cluster,
        sessions: &Sessions,
    ) {
        let asked = self.0.ask(question, MAX_LOG_READS, directive, sessions);
        if let Err((question, unasked)) = asked {
            let Question {
                about, node, reply, ..
            } = question;
            reply.give(Err(about.unasked(node, &unasked, cluster)));
        }
    }

    /// An agent read, or could not.
    pub(in crate::leader) fn answered(
        &mut self,
        node: &NodeId,
        session: SessionId,
        request: u64,
        part: Result<LogPart, String>,
    ) {
        let Some(question) = self.0.answered(node, session, request) else {
            return;
        };
        question.reply.give(match part {
            Ok(part) => Ok(LogPart {
                is_complete: question.about.has_ended(),
                ..part
            }),
            Err(why) => Err(question.about.unread(question.node, why)),
        });
    }

    /// Reads whose agent went away or takes too long.
    pub(super) fn give_up(&mut self, cluster: &Cluster, sessions: &Sessions, now: MonotonicTime) {
        let given_up = self.0.give_up(ANSWER_LIMIT_MS, cluster, sessions, now);
        for (question, why) in given_up {
            let refused = question.about.away(question.node, why);
            question.reply.give(Err(refused));
        }
    }

    /// Reads of a leadership that is over.
    pub(super) fn end_term(&mut self, refused: &Refused) {
        for question in self.0.take_all() {
            question.reply.give(Err(refused.clone()));
        }
    }
}

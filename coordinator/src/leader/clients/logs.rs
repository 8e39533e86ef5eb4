//! Relays reads of worker logs and checkpoint slices (one worker's file of a checkpoint). A client
//! requests a part of a file, and the leader fetches it from the agent of the node that has it.
//!
//! **Invariant:** parts are sent only on request, so a slow client causes no buffering here. Each
//! agent has at most [`MAX_LOG_READS`] reads in flight.

use convoy_common::ids::{JobId, NodeId, StepIndex, WorkerRef};
use convoy_common::limits::MAX_LOG_READS;
use convoy_state_machine::Cluster;
use convoy_state_machine::job::Job;
use convoy_state_machine::node::Node;
use convoy_state_machine::rejection::Rejection;
use convoy_state_machine::time::MonotonicTime;

use super::agent_calls::{AgentCall, AgentCalls, CallSendError, unreachable_reason};
use crate::leader::sessions::{SessionId, Sessions};
use crate::leader::{AgentDirective, LeaderError, Reply};

/// How long to wait for the agent. On a healthy disk, reading 64 KiB or finding the last lines
/// takes only milliseconds.
const RESPONSE_TIMEOUT_MS: u64 = 5_000;

/// A request for part of a worker's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogQuery {
    pub(crate) worker: WorkerRef,
    pub(crate) from: LogStart,
    /// Asks for the log of the installation of packages on the worker's node instead.
    pub(crate) of_packages: bool,
}

/// Where a part begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogStart {
    /// A byte offset from the start of the log.
    Offset(u64),
    /// A number of lines before the end.
    LastLines(u32),
}

/// Part of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogPart {
    /// The offset of the first byte.
    pub(crate) offset: u64,
    pub(crate) bytes: Vec<u8>,
    /// The length of the whole log at the time of the read.
    pub(crate) length: u64,
    /// The worker had exited before the read, so the log won't grow.
    pub(crate) is_complete: bool,
}

/// The log and slice reads that await an agent's response.
#[derive(Debug, Default)]
pub(in crate::leader) struct FileReads(pub(super) AgentCalls<ReadTarget, LogPart>);

#[derive(Debug)]
pub(super) enum ReadTarget {
    Log { worker: WorkerRef, has_ended: bool },
    Slice { job: JobId, step: StepIndex },
    Losses { job: JobId },
    Outputs { job: JobId },
}

impl ReadTarget {
    fn not_sent_error(
        self,
        node: NodeId,
        send_error: &CallSendError,
        cluster: &Cluster,
    ) -> LeaderError {
        match send_error {
            // Retryable: after a leader change, an agent either reconnects shortly or is soon
            // declared lost.
            CallSendError::NoSession if cluster.node(&node).is_some_and(Node::is_alive) => {
                LeaderError::RetryLater(format!("the agent of node {node} is not connected"))
            }
            CallSendError::NoSession | CallSendError::Disconnected => {
                let reason = unreachable_reason(&node, cluster);
                self.unreachable_error(node, reason)
            }
            CallSendError::Busy => LeaderError::RetryLater(format!(
                "the agent of node {node} is busy: it is already reading {MAX_LOG_READS} files"
            )),
            CallSendError::QueueFull => LeaderError::RetryLater(format!(
                "the agent of node {node} has too many pending requests"
            )),
        }
    }

    /// The error for an agent that is disconnected or didn't respond.
    fn unreachable_error(self, node: NodeId, reason: String) -> LeaderError {
        match self {
            Self::Log { worker, .. } => LeaderError::NodeUnreachable {
                node,
                worker,
                reason,
            },
            Self::Slice { .. } | Self::Losses { .. } | Self::Outputs { .. } => {
                self.read_error(node, reason)
            }
        }
    }

    /// The error for a file that couldn't be read.
    pub(super) fn read_error(self, node: NodeId, reason: String) -> LeaderError {
        match self {
            Self::Losses { job } => LeaderError::NoLosses { node, job, reason },
            Self::Outputs { job } => LeaderError::NoOutputs { node, job, reason },
            Self::Log { worker, .. } => LeaderError::NoLog {
                node,
                worker,
                reason,
            },
            Self::Slice { job, step } => LeaderError::NoSlice {
                node,
                job,
                step,
                reason,
            },
        }
    }

    /// Whether the file can no longer grow.
    fn is_complete(&self) -> bool {
        match self {
            Self::Log { has_ended, .. } => *has_ended,
            Self::Slice { .. } => true,
            Self::Losses { .. } | Self::Outputs { .. } => false,
        }
    }
}

impl FileReads {
    /// Sends the read to the agent of the worker's node. `reply` is completed when the agent
    /// responds.
    pub(super) fn read_log(
        &mut self,
        query: LogQuery,
        reply: Reply<LogPart>,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        let worker = query.worker.clone();
        let (job, node, has_ended) = match locate_log(cluster, &worker) {
            Ok(found) => found,
            Err(rejection) => return reply.send(Err(LeaderError::State(rejection))),
        };
        let owner = job.owner_on(&node);
        let call = AgentCall {
            subject: ReadTarget::Log { worker, has_ended },
            node,
            sent_at: now,
            reply,
        };
        let directive = |request| AgentDirective::ReadLog {
            request,
            query,
            owner,
        };
        self.send(call, directive, cluster, sessions);
    }

    /// Sends `directive(request_id)` to the node's agent, or fails the call immediately.
    pub(super) fn send(
        &mut self,
        call: AgentCall<ReadTarget, LogPart>,
        directive: impl FnOnce(u64) -> AgentDirective,
        cluster: &Cluster,
        sessions: &Sessions,
    ) {
        let result = self.0.send(call, MAX_LOG_READS, directive, sessions);
        if let Err((call, send_error)) = result {
            let AgentCall {
                subject,
                node,
                reply,
                ..
            } = call;
            reply.send(Err(subject.not_sent_error(node, &send_error, cluster)));
        }
    }

    pub(in crate::leader) fn on_response(
        &mut self,
        node: &NodeId,
        session: SessionId,
        request: u64,
        part: Result<LogPart, String>,
    ) {
        let Some(call) = self.0.complete(node, session, request) else {
            return;
        };
        call.reply.send(match part {
            Ok(part) => Ok(LogPart {
                is_complete: call.subject.is_complete(),
                ..part
            }),
            Err(reason) => Err(call.subject.read_error(call.node, reason)),
        });
    }

    /// Fails the reads whose agent disconnected or timed out.
    pub(super) fn expire(&mut self, cluster: &Cluster, sessions: &Sessions, now: MonotonicTime) {
        let expired = self
            .0
            .take_expired(RESPONSE_TIMEOUT_MS, cluster, sessions, now);
        for (call, reason) in expired {
            let error = call.subject.unreachable_error(call.node, reason);
            call.reply.send(Err(error));
        }
    }
}

/// Returns the worker's job, its node, and whether the worker has exited. Replaced workers are
/// found too, and so are those of a command's previous run, which a client may still be reading.
fn locate_log<'a>(
    cluster: &'a Cluster,
    worker: &WorkerRef,
) -> Result<(&'a Job, NodeId, bool), Rejection> {
    if let Some(job) = cluster.job(&worker.job)
        && let Some(past) = job.runs.past_workers.get(&worker.worker)
        && past.incarnation == worker.incarnation
    {
        return Ok((job, past.node.clone(), true));
    }
    if let Some(job) = cluster.job(&worker.job)
        && let Some(replaced) = job
            .replaced(worker.worker)
            .find(|replaced| replaced.incarnation == worker.incarnation)
    {
        return Ok((job, replaced.node.clone(), true));
    }
    let (job, assigned) = cluster.current_worker(worker)?;
    Ok((job, assigned.node.clone(), !assigned.holds_slot()))
}

//! Handles client requests in the leader loop.
//!
//! Writes become commands in the log. Reads are served from the replicated state or the leader's
//! volatile state, or are relayed to an agent.

mod agent_calls;
mod chaos;
mod events;
mod lists;
mod logs;
mod reads;
mod removals;
mod slices;

use convoy_common::ids::JobId;
use convoy_state_machine::command::NodeRemoval;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Cluster, Command, CommandResult, Outcome};
use tokio::sync::watch;

use super::jobs::may_move;
use super::proposals::Waiter;
use super::sessions::Sessions;
use super::{
    ClientRequest, Leader, LeaderError, LiveRequest, NumberedView, Reply, StateChange, StateRead,
    Submission, WriteRequest,
};
use crate::command_log::Log;
use chaos::FaultRequests;
use logs::FileReads;
use reads::PendingReads;
use removals::Cleanups;

pub(crate) use chaos::WireFault;
pub(crate) use events::{EventPage, EventQuery};
pub(crate) use lists::{JobFilter, JobQuery, ListedNode, Page, SubmittedSpec};
pub(crate) use logs::{LogPart, LogQuery, LogStart};
pub(crate) use removals::{CleanDirective, CleanOptions, CleanupRequest, RemovedJob};
pub(crate) use slices::{FolderPart, FolderQuery, FolderRead, SliceFile, SliceQuery};

/// The client requests that are waiting for the log or for an agent.
#[derive(Debug, Default)]
pub(super) struct Clients {
    reads: PendingReads,
    pub(super) files: FileReads,
    pub(super) faults: FaultRequests,
    pub(super) cleanups: Cleanups,
}

impl Clients {
    pub(super) fn begin_term(&mut self, term: u64) {
        self.files.0.begin_term(term);
        self.cleanups.0.begin_term(term);
        self.faults.0.begin_term(term);
    }

    /// Fails all pending requests on loss of leadership. Fault requests get `outcome_unknown`,
    /// because their agents may already have injected the faults.
    pub(super) fn end_term(&mut self, error: &LeaderError, outcome_unknown: &LeaderError) {
        self.reads.reject_all(error);
        self.files.0.reject_all(error);
        self.cleanups.0.reject_all(error);
        self.faults.0.reject_all(outcome_unknown);
    }

    /// Fails the requests whose agent disconnected or timed out.
    pub(super) fn expire(&mut self, cluster: &Cluster, sessions: &Sessions, now: MonotonicTime) {
        self.files.expire(cluster, sessions, now);
        self.cleanups.expire(cluster, sessions, now);
        self.faults.expire(cluster, sessions, now);
    }
}

impl<L: Log> Leader<L> {
    pub(super) fn on_client_request(&mut self, request: ClientRequest) {
        match request {
            ClientRequest::Write(_) => self.serve(request),
            // These reach `serve` later, once a majority has confirmed this leader.
            ClientRequest::Read(_) | ClientRequest::Live(_) => self.start_read(request),
        }
    }

    /// Serves a request from the current state, without confirming leadership.
    fn serve(&mut self, request: ClientRequest) {
        match request {
            ClientRequest::Write(request) => self.propose_write(request),
            ClientRequest::Read(read) => self.serve_state_read(read),
            ClientRequest::Live(request) => self.serve_live(request),
        }
    }

    fn propose_write(&mut self, request: WriteRequest) {
        match request {
            WriteRequest::Submit { submission, reply } => {
                let Submission {
                    origin,
                    spec,
                    workers,
                    request,
                } = *submission;
                let command = Command::SubmitJob {
                    spec,
                    workers,
                    request,
                };
                let command = command.with_origin(Some(origin));
                self.proposals.propose(command, Waiter::Submit(reply));
            }
            WriteRequest::Change {
                change,
                origin,
                reply,
            } => match self.command_for(change) {
                Ok(command) => {
                    let waiter = if let Command::DrainNode { node, reason: None } = &command {
                        Waiter::Undrain(node.clone(), reply)
                    } else {
                        Waiter::Client(reply)
                    };
                    self.proposals.propose(command.with_origin(origin), waiter);
                }
                Err(error) => reply.send(Err(error)),
            },
            WriteRequest::CancelLater {
                job,
                reason,
                origin,
                reply,
            } => {
                let context = self.job_context(&job);
                let is_saving = context
                    .is_some_and(|(live, mut cx)| live.cancel_later(&mut cx, reason, origin));
                reply.send(Ok(is_saving));
            }
        }
    }

    /// Converts a requested change to a command that the current cluster version understands.
    fn command_for(&mut self, change: StateChange) -> Result<Command, LeaderError> {
        // Only the leader knows which nodes have which uploads. The error about a last checkpoint
        // is left to the state machine, and matters more.
        if let StateChange::RemoveNode { node, force: false } = &change
            && self.cluster.check_last_copies(node).is_ok()
            && let Some(files) = self.last_files_on(node)
        {
            let node = node.clone();
            return Err(LeaderError::NodeHasLastFiles { node, files });
        }
        Ok(match change {
            StateChange::Command(command) => *command,
            StateChange::RemoveNode { node, force } => {
                Command::ForgetNode(NodeRemoval { node, force })
            }
            StateChange::ResumeJob { job, from_start } => {
                // A restart from the first step carries a new attempt number.
                let restart_attempt = from_start.then(|| self.leadership.next_attempt());
                let record = self.cluster.job(&job);
                let may_move = record.is_some_and(|job| may_move(job, &self.sessions));
                Command::ResumeJob {
                    job,
                    from_start: restart_attempt,
                    may_move,
                }
            }
        })
    }

    /// Serves a read from this coordinator's own state. This works on a follower too, but then
    /// without the information that only the leader keeps in memory.
    pub(super) fn serve_stale(&mut self, read: StateRead) {
        if self.leadership.is_leader() {
            return self.serve_state_read(read);
        }
        // These views show queue positions, which come from the scheduler's plan. A follower runs
        // no rounds, so it computes the plan on demand.
        if matches!(
            read,
            StateRead::Describe { .. } | StateRead::ListJobs { .. }
        ) {
            self.replan();
        }
        if let StateRead::Describe { job, reply } = read {
            reply.send(self.local_view(job));
        } else {
            self.serve_state_read(read);
        }
    }

    fn serve_state_read(&mut self, read: StateRead) {
        match read {
            StateRead::Describe { job, reply } => {
                reply.send(self.with_latest_view(job, |sender| sender.borrow().clone()));
            }
            StateRead::Spec { job, reply } => reply.send(self.submitted_spec(job)),
            StateRead::Ledger { job, reply } => reply.send(self.ledger(job)),
            StateRead::Node { node, reply } => reply.send(self.listed_node(node)),
            StateRead::Events { query, reply } => reply.send(Ok(self.events(&query))),
            StateRead::Curve { job, reply } => reply.send(self.curve(job)),
            StateRead::State { reply } => reply.send(Ok(self.cluster.clone())),
            StateRead::ListJobs { query, reply } => reply.send(Ok(self.list_jobs(query))),
            StateRead::ListNodes {
                after,
                limit,
                reply,
            } => {
                reply.send(Ok(self.list_nodes(after.as_ref(), limit)));
            }
        }
    }

    fn serve_live(&mut self, request: LiveRequest) {
        let now = self.clock.now();
        match request {
            LiveRequest::Watch { job, reply } => {
                reply.send(self.with_latest_view(job, watch::Sender::subscribe));
            }
            LiveRequest::ReadLog { query, reply } => {
                let files = &mut self.clients.files;
                files.read_log(query, reply, &self.cluster, &self.sessions, now);
            }
            LiveRequest::ReadSlice { query, reply } => {
                let files = &mut self.clients.files;
                files.read_slice(query, reply, &self.cluster, &self.sessions, now);
            }
            LiveRequest::ReadFolder { query, reply } => {
                let files = &mut self.clients.files;
                files.read_folder(query, reply, &self.cluster, &self.sessions, now);
            }
            LiveRequest::Stacks { job, reply } => reply.send(match self.job_context(&job) {
                Some((live, mut cx)) => Ok(live.stack_groups(&mut cx)),
                None => Err(LeaderError::NoSuchJob { job }),
            }),
            LiveRequest::StartProfile { request, reply } => reply.send(self.start_profile(request)),
            LiveRequest::ReadProfile { job, reply } => reply.send(self.read_profile(&job)),
            LiveRequest::InjectFault { node, fault, reply } => {
                let faults = &mut self.clients.faults;
                faults.inject(node, fault, reply, &self.cluster, &self.sessions, now);
            }
            LiveRequest::Clean { cleanup, reply } => {
                let cleanups = &mut self.clients.cleanups;
                cleanups.clean(cleanup, reply, &self.cluster, &self.sessions, now);
            }
        }
    }

    pub(super) fn with_latest_view<T>(
        &mut self,
        job: JobId,
        extract: impl FnOnce(&watch::Sender<NumberedView>) -> T,
    ) -> Result<T, LeaderError> {
        // Views are built on demand.
        self.publish_now(&job);
        self.views
            .newest(&job)
            .map(extract)
            .ok_or(LeaderError::NoSuchJob { job })
    }
}

pub(super) fn reply_to_submit(reply: Reply<JobId>, result: CommandResult) {
    let result = match result {
        Ok(Outcome::Submitted(job)) => {
            tracing::info!(%job, "job submitted");
            Ok(job)
        }
        // Any other outcome is the stored result of an earlier command with the same sequence
        // number.
        Ok(
            outcome @ (Outcome::Done
            | Outcome::Unchanged
            | Outcome::Placed(_)
            | Outcome::Formed(_)
            | Outcome::Planned(_)),
        ) => Err(LeaderError::SequenceReused { outcome }),
        Err(rejection) => Err(LeaderError::State(rejection)),
    };
    reply.send(result);
}

/// Converts the result of a command that returns no value.
pub(super) fn expect_done(result: CommandResult) -> Result<(), LeaderError> {
    match result {
        Ok(Outcome::Done | Outcome::Unchanged) => Ok(()),
        // Any other outcome is the stored result of an earlier command with the same sequence
        // number.
        Ok(
            outcome @ (Outcome::Submitted(_)
            | Outcome::Placed(_)
            | Outcome::Formed(_)
            | Outcome::Planned(_)),
        ) => Err(LeaderError::SequenceReused { outcome }),
        Err(rejection) => Err(LeaderError::State(rejection)),
    }
}

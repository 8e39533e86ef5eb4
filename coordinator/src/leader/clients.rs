//! What clients ask.
//!
//! Orders become commands. Everything else is read from the state, from what this leader knows beyond it, or by an agent for us.

mod chaos;
mod events;
mod lists;
mod logs;
mod questions;
mod reads;
mod removals;
mod slices;

use convoy_common::ids::JobId;
use convoy_state_machine::command::NodeRemoval;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Cluster, Command, CommandResult, Outcome};
use tokio::sync::watch;

use super::jobs::may_move;
use super::proposals::Waiting;
use super::sessions::Sessions;
use super::{ClientRequest, JobOrder, Leader, NumberedView, Refused, Reply, Submission};
use crate::command_log::Log;
use chaos::Disturbances;
use logs::FileReads;
use reads::Reads;
use removals::Cleanings;

pub(crate) use chaos::WireFault;
pub(crate) use events::{EventPage, EventsWanted};
pub(crate) use lists::{JobsWanted, ListedNode, Page, Selection, SubmittedSpec};
pub(crate) use logs::{LogFrom, LogPart, LogWanted};
pub(crate) use removals::{Clean, CleanOptions, CleanWanted, RemovedJob};
pub(crate) use slices::{SliceFile, SliceWanted};

/// What clients wait for.
#[derive(Debug, Default)]
pub(super) struct Clients {
    reads: Reads,
    pub(super) files: FileReads,
    pub(super) disturbances: Disturbances,
    pub(super) cleanings: Cleanings,
}

impl Clients {
    pub(super) fn begin_term(&mut self, term: u64) {
        self.files.begin_term(term);
        self.cleanings.begin_term(term);
        self.disturbances.begin_term(term);
    }

    /// This coordinator leads no longer. Agents may have done what they were told to do.
    pub(super) fn end_term(&mut self, refused: &Refused, undecided: &Refused) {
        self.reads.refuse_all(refused);
        self.files.end_term(refused);
        self.cleanings.end_term(refused);
        self.disturbances.end_term(undecided);
    }

    /// Waits no longer for agents that went away or take too long.
    pub(super) fn give_up(&mut self, cluster: &Cluster, sessions: &Sessions, now: MonotonicTime) {
        self.files.give_up(cluster, sessions, now);
        self.cleanings.give_up(cluster, sessions, now);
        self.disturbances.give_up(cluster, sessions, now);
    }
}

impl<L: Log> Leader<L> {
    #[expect(clippy::too_many_lines, reason = "one arm for each request")]
    pub(super) fn client(&mut self, request: ClientRequest) {
        let (command, waiting) = match request {
            ClientRequest::Submit { submission, reply } => {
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
                (command.with_origin(Some(origin)), Waiting::Submit(reply))
            }
            ClientRequest::Order {
                job,
                order,
                origin,
                reply,
            } => (
                self.ordered(job, order).with_origin(origin),
                Waiting::Client(reply),
            ),
            ClientRequest::Annotate { note, reply } => {
                let (job, key, value) = (note.job, note.key, note.value);
                let command = Command::AnnotateJob { job, key, value };
                (command.with_origin(note.origin), Waiting::Client(reply))
            }
            ClientRequest::Drain {
                node,
                reason,
                origin,
                reply,
            } => {
                let command = Command::DrainNode { node, reason };
                (command.with_origin(origin), Waiting::Client(reply))
            }
            ClientRequest::RemoveNode {
                node,
                force,
                origin,
                reply,
            } => {
                let command = match self.cluster.version() >= ClusterVersion::DURABLE {
                    true => Command::ForgetNode(NodeRemoval { node, force }),
                    false => match self.cluster.check_last_copies(&node) {
                        Err(refusal) if !force => return reply.give(Err(Refused::State(refusal))),
                        Ok(()) | Err(_) => Command::RemoveNode { node },
                    },
                };
                (command.with_origin(origin), Waiting::Client(reply))
            }
            ClientRequest::ChangeAccounts {
                change,
                origin,
                reply,
            } => {
                let command = Command::ChangeAccounts(*change);
                (command.with_origin(origin), Waiting::Client(reply))
            }
            ClientRequest::SetQuota {
                user,
                slots,
                origin,
                reply,
            } => (
                Command::SetQuota { user, slots }.with_origin(origin),
                Waiting::Client(reply),
            ),
            read @ (ClientRequest::Describe { .. }
            | ClientRequest::Watch { .. }
            | ClientRequest::Spec { .. }
            | ClientRequest::Ledger { .. }
            | ClientRequest::Node { .. }
            | ClientRequest::Events { .. }
            | ClientRequest::Curve { .. }
            | ClientRequest::ReadLog { .. }
            | ClientRequest::ReadSlice { .. }
            | ClientRequest::Clean { .. }
            | ClientRequest::Disturb { .. }
            | ClientRequest::ListJobs { .. }
            | ClientRequest::State { .. }
            | ClientRequest::ListNodes { .. }) => return self.read(read),
        };
        self.proposals.propose(command, waiting);
    }

    fn ordered(&mut self, job: JobId, order: JobOrder) -> Command {
        match order {
            JobOrder::Cancel { reason } => Command::CancelJob { job, reason },
            JobOrder::Remove { models } => Command::RemoveJob { job, models },
            JobOrder::Change { workers, priority } => Command::ChangeJob {
                job,
                workers,
                priority,
            },
            JobOrder::Pause { reason } => Command::PauseJob { job, reason },
            JobOrder::Resume { from_start } => {
                let anew = from_start.then(|| self.leadership.next_attempt());
                let known = self.cluster.job(&job);
                let may_move =
                    known.is_some_and(|job| may_move(&self.cluster, job, &self.sessions));
                Command::ResumeJob {
                    job,
                    from_start: anew,
                    may_move,
                }
            }
        }
    }

    /// Answers from the state as this coordinator has it, whoever leads. What only the leader knows is missing then, and who wants
    /// something done is sent to it.
    pub(super) fn serve_stale(&mut self, request: ClientRequest) {
        if self.leadership.leads() {
            return self.serve(request);
        }
        if matches!(
            request,
            ClientRequest::Describe { .. } | ClientRequest::ListJobs { .. }
        ) {
            self.replan();
        }
        match request {
            ClientRequest::Describe { job, reply } => reply.give(self.view_here(job)),
            read @ (ClientRequest::Spec { .. }
            | ClientRequest::Ledger { .. }
            | ClientRequest::Node { .. }
            | ClientRequest::Events { .. }
            | ClientRequest::Curve { .. }
            | ClientRequest::ListJobs { .. }
            | ClientRequest::State { .. }
            | ClientRequest::ListNodes { .. }) => self.serve(read),
            other @ (ClientRequest::Submit { .. }
            | ClientRequest::Order { .. }
            | ClientRequest::Annotate { .. }
            | ClientRequest::Drain { .. }
            | ClientRequest::ChangeAccounts { .. }
            | ClientRequest::SetQuota { .. }
            | ClientRequest::RemoveNode { .. }
            | ClientRequest::Watch { .. }
            | ClientRequest::ReadLog { .. }
            | ClientRequest::ReadSlice { .. }
            | ClientRequest::Clean { .. }
            | ClientRequest::Disturb { .. }) => other.refuse(Refused::not_leader(&self.directory)),
        }
    }

    /// Answers a read from the state as it is.
    fn serve(&mut self, request: ClientRequest) {
        let now = self.clock.now();
        match request {
            ClientRequest::Describe { job, reply } => {
                reply.give(self.newest_view(job, |newest| newest.borrow().clone()));
            }
            ClientRequest::Watch { job, reply } => {
                reply.give(self.newest_view(job, watch::Sender::subscribe));
            }
            ClientRequest::Spec { job, reply } => reply.give(self.submitted_spec(job)),
            ClientRequest::Ledger { job, reply } => reply.give(self.ledger(job)),
            ClientRequest::Events { wanted, reply } => reply.give(Ok(self.events(&wanted))),
            ClientRequest::Curve { job, reply } => reply.give(self.curve(job)),
            ClientRequest::ReadLog { wanted, reply } => {
                let files = &mut self.clients.files;
                files.read_log(wanted, reply, &self.cluster, &self.sessions, now);
            }
            ClientRequest::ReadSlice { wanted, reply } => {
                let files = &mut self.clients.files;
                files.read_slice(wanted, reply, &self.cluster, &self.sessions, now);
            }
            ClientRequest::Disturb { node, fault, reply } => {
                let disturbances = &mut self.clients.disturbances;
                disturbances.disturb(node, fault, reply, &self.cluster, &self.sessions, now);
            }
            ClientRequest::Clean { wanted, reply } => {
                let cleanings = &mut self.clients.cleanings;
                cleanings.clean(wanted, reply, &self.cluster, &self.sessions, now);
            }
            ClientRequest::ListJobs { wanted, reply } => reply.give(Ok(self.list_jobs(wanted))),
            ClientRequest::State { reply } => reply.give(Ok(self.cluster.clone())),
            ClientRequest::Node { node, reply } => reply.give(self.listed_node(node)),
            ClientRequest::ListNodes { after, most, reply } => {
                reply.give(Ok(self.list_nodes(after.as_ref(), most)));
            }
            write @ (ClientRequest::Submit { .. }
            | ClientRequest::Order { .. }
            | ClientRequest::Annotate { .. }
            | ClientRequest::Drain { .. }
            | ClientRequest::ChangeAccounts { .. }
            | ClientRequest::SetQuota { .. }
            | ClientRequest::RemoveNode { .. }) => self.client(write),
        }
    }

    fn newest_view<T>(
        &mut self,
        job: JobId,
        take: impl FnOnce(&watch::Sender<NumberedView>) -> T,
    ) -> Result<T, Refused> {
        // A view is made when it is asked for.
        self.publish_now(&job);
        self.views
            .newest(&job)
            .map(take)
            .ok_or(Refused::NoSuchJob { job })
    }
}

/// The answer to who submitted a job.
pub(super) fn submitted(reply: Reply<JobId>, answer: CommandResult) {
    let answer = match answer {
        Ok(Outcome::Submitted(job)) => {
            tracing::info!(%job, "job submitted");
            Ok(job)
        }
        Ok(
            outcome @ (Outcome::Done
            | Outcome::Unchanged
            | Outcome::Placed(_)
            | Outcome::Formed(_)
            | Outcome::Planned(_)),
        ) => Err(Refused::SequenceReused { outcome }),
        Err(refusal) => Err(Refused::State(refusal)),
    };
    reply.give(answer);
}

/// What a client hears that only needs to know that its command is done.
pub(super) fn done(answer: CommandResult) -> Result<(), Refused> {
    match answer {
        Ok(Outcome::Done | Outcome::Unchanged) => Ok(()),
        Ok(
            outcome @ (Outcome::Submitted(_)
            | Outcome::Placed(_)
            | Outcome::Formed(_)
            | Outcome::Planned(_)),
        ) => Err(Refused::SequenceReused { outcome }),
        Err(refusal) => Err(Refused::State(refusal)),
    }
}

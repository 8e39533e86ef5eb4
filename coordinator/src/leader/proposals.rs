//! Tracks the commands proposed to the replicated log, and who is waiting for each result. If the
//! log rejects a command that no client, agent or worker would resend, it is proposed again.

use std::collections::BTreeMap;

use convoy_common::ids::{JobId, NodeId, StepIndex, WorkerRef};
use convoy_consensus::MembershipChange;
use convoy_state_machine::command::Formation;
use convoy_state_machine::{Command, Envelope};

use super::coordinators::CoordinatorStep;
use super::{AgentAttach, Reply};
use crate::command_log::{Log, ProposalId};

/// The recipient of a proposal's result.
pub(super) enum Waiter {
    Submit(Reply<JobId>),
    /// A client that only needs to know whether the command succeeded.
    Client(Reply<()>),
    /// A client that returns this node to service. The node's faults are cleared once that is
    /// applied.
    Undrain(NodeId, Reply<()>),
    Register(Box<AgentAttach>),
    /// The leader's own decision about a job. It blocks further decisions about that job.
    Decision(JobId),
    /// Like `Decision`. The command records the previous generation's start; once that is applied,
    /// this new group of workers is committed.
    Formation(Box<Formation>),
    /// A worker's report that the job needs in order to continue.
    Report(WorkerRef),
    /// A step of a coordinator membership change.
    Coordinator(CoordinatorStep),
    /// Nobody waits for the result. A rejection is only logged.
    Nobody,
}

impl Waiter {
    /// The job, if this proposal is a decision of the leader.
    fn decided_job(&self) -> Option<&JobId> {
        match self {
            Self::Decision(job) => Some(job),
            Self::Formation(formation) => Some(&formation.job),
            Self::Submit(_)
            | Self::Client(_)
            | Self::Undrain(..)
            | Self::Register(_)
            | Self::Report(_)
            | Self::Coordinator(_)
            | Self::Nobody => None,
        }
    }
}

pub(super) struct PendingProposal {
    pub(super) waiter: Waiter,
    /// The command, stored for a retry if nobody would resend it.
    pub(super) command: Option<Envelope>,
    /// Whether the command is known not to evict a worker or change a generation.
    is_routine: bool,
}

/// The log and the proposals in flight. `L` defaults to `dyn Log`, so that the leader's components
/// can propose without being generic over the log.
pub(super) struct Proposals<L: ?Sized = dyn Log> {
    pending: BTreeMap<ProposalId, PendingProposal>,
    /// Commands that were not accepted and must not be lost; proposed again at the next tick.
    deferred: Vec<(Envelope, Waiter)>,
    /// The number of this leader's decisions in flight for each job.
    deciding: BTreeMap<JobId, u32>,
    /// For each job and step, the number of commands in [`Self::in_flight`] that record that
    /// evaluation. Entries are removed when they reach 0.
    evaluations: BTreeMap<(JobId, StepIndex), i32>,
    unix_ms: u64,
    pub(super) log: L,
}

impl<L: Log> Proposals<L> {
    pub(super) fn new(log: L) -> Self {
        Self {
            pending: BTreeMap::new(),
            deferred: Vec::new(),
            deciding: BTreeMap::new(),
            evaluations: BTreeMap::new(),
            unix_ms: 0,
            log,
        }
    }
}

impl<L: Log + ?Sized> Proposals<L> {
    /// The wall-clock time that proposals are stamped with.
    pub(super) fn unix_ms(&self) -> u64 {
        self.unix_ms
    }

    pub(super) fn set_unix_ms(&mut self, unix_ms: u64) {
        self.unix_ms = unix_ms;
    }

    /// Proposes a command. A command that must be retried queues behind the deferred ones, because
    /// it may depend on them.
    pub(super) fn propose(&mut self, envelope: impl Into<Envelope>, waiter: Waiter) {
        let mut envelope = envelope.into();
        // A retried command keeps its original time.
        envelope.unix_ms.get_or_insert(self.unix_ms);
        // Only these commands need a retry here. Any other is resent by its sender, or decided
        // again by the leader.
        let must_retry = matches!(waiter, Waiter::Report(_) | Waiter::Nobody);
        if must_retry && !self.deferred.is_empty() {
            return self.defer(envelope, waiter);
        }
        if let Some(job) = waiter.decided_job() {
            *self.deciding.entry(job.clone()).or_default() += 1;
        }
        let is_routine = matches!(
            envelope.command,
            Command::ReplaceWorkers { .. } | Command::RecordProgress { .. }
        );
        let command = must_retry.then(|| envelope.clone());
        self.count_evaluation(command.as_ref(), 1);
        let proposal = self.log.propose(envelope);
        self.pending.insert(
            proposal,
            PendingProposal {
                waiter,
                command,
                is_routine,
            },
        );
    }

    pub(super) fn change_coordinators(&mut self, change: MembershipChange, step: CoordinatorStep) {
        let proposal = self.log.change_membership(change);
        let pending = PendingProposal {
            waiter: Waiter::Coordinator(step),
            command: None,
            is_routine: false,
        };
        self.pending.insert(proposal, pending);
    }

    /// Keeps a command for the next tick.
    pub(super) fn defer(&mut self, envelope: Envelope, waiter: Waiter) {
        self.count_evaluation(Some(&envelope), 1);
        self.deferred.push((envelope, waiter));
    }

    pub(super) fn retry_deferred(&mut self) {
        for (envelope, waiter) in std::mem::take(&mut self.deferred) {
            self.count_evaluation(Some(&envelope), -1);
            self.propose(envelope, waiter);
        }
    }

    /// Removes a proposal whose result has arrived.
    pub(super) fn take(&mut self, proposal: ProposalId) -> Option<PendingProposal> {
        let pending = self.pending.remove(&proposal)?;
        self.count_evaluation(pending.command.as_ref(), -1);
        if let Some(job) = pending.waiter.decided_job()
            && let Some(count) = self.deciding.get_mut(job)
        {
            *count -= 1;
            if *count == 0 {
                self.deciding.remove(job);
            }
        }
        Some(pending)
    }

    /// Whether a decision about this job is in flight.
    pub(super) fn is_deciding(&self, job: &JobId) -> bool {
        self.deciding.contains_key(job)
    }

    /// The pending and deferred commands that no peer would resend.
    pub(super) fn in_flight(&self) -> impl Iterator<Item = &Command> {
        let pending = self.pending.values();
        let pending = pending.filter_map(|pending| pending.command.as_ref());
        let deferred = self.deferred.iter().map(|(envelope, _)| envelope);
        pending.chain(deferred).map(|envelope| &envelope.command)
    }

    /// The steps of the job's evaluations in flight. They may be rejected temporarily, as during a
    /// leadership transfer, and then commit after later proposals.
    pub(super) fn evaluations(&self, job: &JobId) -> impl Iterator<Item = StepIndex> {
        let keys = (job.clone(), StepIndex(0))..=(job.clone(), StepIndex(u64::MAX));
        self.evaluations.range(keys).map(|((_, step), _)| *step)
    }

    fn count_evaluation(&mut self, envelope: Option<&Envelope>, change: i32) {
        let command = envelope.map(|envelope| &envelope.command);
        if let Some(Command::RecordEvaluation { by, evaluation }) = command {
            let key = (by.worker.job.clone(), evaluation.step);
            let count = self.evaluations.remove(&key).unwrap_or(0) + change;
            // Put the entry back unless its count has dropped to 0.
            self.evaluations.extend((count > 0).then_some((key, count)));
        }
    }

    /// The next command to be applied, ignoring routine ones, if it is one of [`Self::in_flight`].
    /// It will be applied to the workers and generations as they are now.
    pub(super) fn next_to_apply(&self) -> Option<&Command> {
        let next = self.pending.values().find(|pending| !pending.is_routine)?;
        Some(&next.command.as_ref()?.command)
    }

    /// Whether the state still lists a copy on this node that is known to be lost.
    pub(super) fn has_copy_loss(&self, node: &NodeId) -> bool {
        self.in_flight()
            .any(|command| matches!(command, Command::CopyLost(loss) if loss.node == *node))
    }

    /// Call on loss of leadership. The log rejects the pending proposals.
    pub(super) fn end_term(&mut self) {
        self.deciding.clear();
        for (envelope, _) in std::mem::take(&mut self.deferred) {
            self.count_evaluation(Some(&envelope), -1);
        }
    }

    #[cfg(test)]
    pub(super) fn pending(&self) -> &BTreeMap<ProposalId, PendingProposal> {
        &self.pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_log::InMemoryLog;

    fn remove(node: &str) -> Command {
        let node = NodeId::try_from(node.to_owned()).unwrap();
        Command::RemoveNode { node }
    }

    #[test]
    fn retryable_command_does_not_overtake_deferred_ones() {
        let mut proposals = Proposals::new(InMemoryLog::default());
        proposals.defer(remove("first").into(), Waiter::Nobody);
        proposals.propose(remove("second"), Waiter::Nobody);
        assert!(proposals.pending().is_empty(), "both wait for the tick");
        proposals.retry_deferred();
        let pending = proposals.pending().values();
        let commands = pending.map(|pending| pending.command.clone().unwrap().command);
        let commands: Vec<Command> = commands.collect();
        assert_eq!(commands, [remove("first"), remove("second")]);
    }

    #[test]
    fn job_is_deciding_until_its_last_decision_completes() {
        let mut proposals = Proposals::new(InMemoryLog::default());
        let job = JobId::try_from("talk-1".to_owned()).unwrap();
        for node in ["one", "other"] {
            proposals.propose(remove(node), Waiter::Decision(job.clone()));
        }
        let ids: Vec<ProposalId> = proposals.pending().keys().copied().collect();
        for id in ids {
            assert!(proposals.is_deciding(&job));
            proposals.take(id).unwrap();
        }
        assert!(!proposals.is_deciding(&job));
    }
}

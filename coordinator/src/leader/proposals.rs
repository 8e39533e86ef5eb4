//! What was proposed to the log, and what is to be done once its fate is known.

use std::collections::BTreeMap;

use convoy_common::ids::{JobId, NodeId, WorkerRef};
use convoy_consensus::MembershipChange;
use convoy_state_machine::command::Formation;
use convoy_state_machine::{Command, Envelope};

use super::coordinators::CoordinatorStep;
use super::{AgentAttach, Reply};
use crate::command_log::{Log, ProposalId};

/// Who waits for a proposal's fate.
pub(super) enum Waiting {
    Submit(Reply<JobId>),
    /// A client that only needs to know that it is done.
    Client(Reply<()>),
    Register(Box<AgentAttach>),
    /// The leader's own decision about a job; no other is made about it meanwhile.
    Decision(JobId),
    /// The same, about a group whose turn comes once it is recorded that the generation before began.
    Formation(Box<Formation>),
    /// A worker's report that the job can't go on without.
    Report(WorkerRef),
    /// A step of a change of coordinators.
    Coordinator(CoordinatorStep),
    /// Nobody; a refusal is only logged.
    Nobody,
}

impl Waiting {
    /// The job about which the leader decides.
    fn decides(&self) -> Option<&JobId> {
        match self {
            Self::Decision(job) => Some(job),
            Self::Formation(formation) => Some(&formation.job),
            Self::Submit(_)
            | Self::Client(_)
            | Self::Register(_)
            | Self::Report(_)
            | Self::Coordinator(_)
            | Self::Nobody => None,
        }
    }
}

/// A proposal whose fate is not known.
pub(super) struct Pending {
    pub(super) waiting: Waiting,
    /// The command, where it must not be lost although nobody would send it again.
    pub(super) command: Option<Envelope>,
}

/// The log, and what was proposed to it. The parts of a leader propose without knowing which log it is.
pub(super) struct Proposals<L: ?Sized = dyn Log> {
    pending: BTreeMap<ProposalId, Pending>,
    /// Commands that were not accepted and must not be lost; proposed again at the next tick.
    again: Vec<(Envelope, Waiting)>,
    /// Jobs about which a decision of this leader is in flight, with their number.
    deciding: BTreeMap<JobId, u32>,
    unix_ms: u64,
    pub(super) log: L,
}

impl<L: Log> Proposals<L> {
    pub(super) fn to(log: L) -> Self {
        Self {
            pending: BTreeMap::new(),
            again: Vec::new(),
            deciding: BTreeMap::new(),
            unix_ms: 0,
            log,
        }
    }
}

impl<L: Log + ?Sized> Proposals<L> {
    /// Milliseconds of Unix time, which are written down for people.
    pub(super) fn unix_ms(&self) -> u64 {
        self.unix_ms
    }

    /// What is proposed from now on has this time.
    pub(super) fn set_unix_ms(&mut self, unix_ms: u64) {
        self.unix_ms = unix_ms;
    }

    /// Hands a command to the log. What must not be lost never overtakes what was put off: it may follow from that.
    pub(super) fn propose(&mut self, envelope: impl Into<Envelope>, waiting: Waiting) {
        let mut envelope = envelope.into();
        // One that is proposed again keeps its time.
        envelope.unix_ms.get_or_insert(self.unix_ms);
        let is_kept = matches!(waiting, Waiting::Report(_) | Waiting::Nobody);
        if is_kept && !self.again.is_empty() {
            return self.put_off(envelope, waiting);
        }
        if let Some(job) = waiting.decides() {
            *self.deciding.entry(job.clone()).or_default() += 1;
        }
        let command = is_kept.then(|| envelope.clone());
        let proposal = self.log.propose(envelope);
        self.pending.insert(proposal, Pending { waiting, command });
    }

    /// Asks the log for other coordinators than there are.
    pub(super) fn change_coordinators(&mut self, change: MembershipChange, step: CoordinatorStep) {
        let proposal = self.log.change(change);
        let pending = Pending {
            waiting: Waiting::Coordinator(step),
            command: None,
        };
        self.pending.insert(proposal, pending);
    }

    /// Keeps a command for the next tick.
    pub(super) fn put_off(&mut self, envelope: Envelope, waiting: Waiting) {
        self.again.push((envelope, waiting));
    }

    pub(super) fn propose_again(&mut self) {
        for (envelope, waiting) in std::mem::take(&mut self.again) {
            self.propose(envelope, waiting);
        }
    }

    /// The fate of this one is known.
    pub(super) fn take(&mut self, proposal: ProposalId) -> Option<Pending> {
        let pending = self.pending.remove(&proposal)?;
        if let Some(job) = pending.waiting.decides() {
            let is_last = |count: &mut u32| {
                *count -= 1;
                *count == 0
            };
            if self.deciding.get_mut(job).is_some_and(is_last) {
                self.deciding.remove(job);
            }
        }
        Some(pending)
    }

    /// Whether a decision about this job is in flight.
    pub(super) fn is_deciding(&self, job: &JobId) -> bool {
        self.deciding.contains_key(job)
    }

    /// What is on its way into the state or was put off, and would not come again by itself.
    pub(super) fn under_way(&self) -> impl Iterator<Item = &Command> {
        let pending = self.pending.values();
        let pending = pending.filter_map(|pending| pending.command.as_ref());
        let again = self.again.iter().map(|(envelope, _)| envelope);
        pending.chain(again).map(|envelope| &envelope.command)
    }

    /// Whether the state still lists a copy on this node that is known to be lost.
    pub(super) fn has_copy_loss(&self, node: &NodeId) -> bool {
        self.under_way()
            .any(|command| matches!(command, Command::CopyLost(loss) if loss.node == *node))
    }

    /// This leadership is over. The log rejects what still waits for it.
    pub(super) fn end_term(&mut self) {
        self.deciding.clear();
        self.again.clear();
    }

    #[cfg(test)]
    pub(super) fn pending(&self) -> &BTreeMap<ProposalId, Pending> {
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
    fn what_must_not_be_lost_does_not_overtake_what_was_put_off() {
        let mut proposals = Proposals::to(InMemoryLog::default());
        proposals.put_off(remove("first").into(), Waiting::Nobody);
        proposals.propose(remove("second"), Waiting::Nobody);
        assert!(proposals.pending().is_empty(), "both wait for the tick");
        proposals.propose_again();
        let pending = proposals.pending().values();
        let commands = pending.map(|pending| pending.command.clone().unwrap().command);
        let commands: Vec<Command> = commands.collect();
        assert_eq!(commands, [remove("first"), remove("second")]);
    }

    #[test]
    fn job_is_decided_about_until_no_decision_is_in_flight() {
        let mut proposals = Proposals::to(InMemoryLog::default());
        let job = JobId::try_from("talk-1".to_owned()).unwrap();
        for node in ["one", "other"] {
            proposals.propose(remove(node), Waiting::Decision(job.clone()));
        }
        let ids: Vec<ProposalId> = proposals.pending().keys().copied().collect();
        for id in ids {
            assert!(proposals.is_deciding(&job));
            proposals.take(id).unwrap();
        }
        assert!(!proposals.is_deciding(&job));
    }
}

//! The leader's management of the coordinators: adds, promotes and removes Raft members, and
//! records their addresses and builds. A coordinator joins as a non-voting learner, and is
//! promoted to voter when it has caught up.

mod requests;

use std::collections::BTreeMap;

use convoy_common::diagnostic::Diagnostic;
use convoy_consensus::{MembershipChange, ProposalError, ReplicaId, Replicas};
use convoy_state_machine::replica::Replica;
use convoy_state_machine::{Cluster, Command, CommandResult};

use super::clients::expect_done;
use super::proposals::{Proposals, Waiter};
use super::{LeaderError, Reply};
use crate::replication::Directory;

/// Ticks between attempts to promote a learner. The attempts repeat because a learner may need
/// anything from a second to hours to catch up.
const PROMOTION_TICKS: u32 = 5;

/// The placeholder build of a coordinator that was added but hasn't introduced itself yet.
const UNKNOWN_BUILD: &str = "unknown";

/// The leader's volatile state about the coordinators.
#[derive(Debug, Default)]
pub(super) struct Coordinators {
    /// The Raft voters and learners.
    members: Replicas,
    /// The description that each coordinator sent when it connected.
    introductions: BTreeMap<ReplicaId, Replica>,
    /// The introductions already proposed to the log in this term.
    proposed: BTreeMap<ReplicaId, Replica>,
    /// Maps a joining coordinator to the one that it replaces.
    replacements: BTreeMap<ReplicaId, ReplicaId>,
    /// The `HOST:PORT` under which each joining coordinator was added.
    requested_addresses: BTreeMap<ReplicaId, String>,
    /// Whether a promotion is in flight.
    is_promoting: bool,
    /// Counts up to [`PROMOTION_TICKS`], when the next promotion is attempted.
    ticks: u32,
}

/// A step of a membership change that is waiting to be committed.
#[derive(Debug)]
pub(super) enum CoordinatorStep {
    /// Records the joiner's address in the state. `AddLearner` follows.
    RecordAddress {
        replica: ReplicaId,
        reply: Option<Reply<()>>,
    },
    AddLearner {
        reply: Option<Reply<()>>,
    },
    Remove {
        replica: ReplicaId,
        reply: Option<Reply<()>>,
    },
    /// Makes a learner a voter, possibly replacing another voter.
    Promote {
        replaced: Option<ReplicaId>,
    },
}

impl Coordinators {
    pub(super) fn new(own_introduction: (ReplicaId, Replica)) -> Self {
        Self {
            introductions: [own_introduction].into(),
            ..Self::default()
        }
    }

    /// Drops the changes in progress; they start over in the next term.
    pub(super) fn end_term(&mut self) {
        self.proposed.clear();
        self.replacements.clear();
        self.requested_addresses.clear();
        self.is_promoting = false;
    }

    pub(super) fn set_members(&mut self, members: Replicas) {
        self.members = members;
    }

    /// Records another coordinator's description of itself.
    pub(super) fn on_introduction(&mut self, id: ReplicaId, replica: Replica) {
        self.introductions.insert(id, replica);
    }

    /// Proposes the first step of adding a coordinator: [`CoordinatorStep::RecordAddress`].
    fn start_adding(
        &mut self,
        replica: ReplicaId,
        address: String,
        reply: Option<Reply<()>>,
        proposals: &mut Proposals,
    ) {
        self.requested_addresses.insert(replica, address.clone());
        let command = Command::SetCoordinator {
            replica,
            description: Replica::new(address, UNKNOWN_BUILD.to_owned()),
        };
        let step = CoordinatorStep::RecordAddress { replica, reply };
        proposals.propose(command, Waiter::Coordinator(step));
    }

    pub(super) fn on_change_committed(&mut self, step: CoordinatorStep, proposals: &mut Proposals) {
        match step {
            // This step is a command, not a Raft membership change, so `on_command_applied` handles
            // it.
            CoordinatorStep::RecordAddress { .. } => {}
            CoordinatorStep::AddLearner { reply } => {
                // Try to promote at the next tick: a short log is replicated by then.
                self.ticks = PROMOTION_TICKS;
                reply_if_awaited(reply, Ok(()));
            }
            CoordinatorStep::Remove { replica, reply } => {
                // Raft has removed the member. Now remove its record from the state too.
                let waiter = reply.map_or(Waiter::Nobody, Waiter::Client);
                proposals.propose(Command::RemoveCoordinator { replica }, waiter);
            }
            CoordinatorStep::Promote { replaced } => {
                self.is_promoting = false;
                // Try to promote any other learner at the next tick.
                self.ticks = PROMOTION_TICKS;
                if let Some(replica) = replaced {
                    proposals.propose(Command::RemoveCoordinator { replica }, Waiter::Nobody);
                }
            }
        }
    }

    pub(super) fn on_rejected(
        &mut self,
        step: CoordinatorStep,
        reason: ProposalError,
        directory: &Directory,
    ) {
        match step {
            CoordinatorStep::RecordAddress { reply, .. }
            | CoordinatorStep::AddLearner { reply }
            | CoordinatorStep::Remove { reply, .. } => {
                tracing::info!(why = %reason, "rejected a request to add or remove a coordinator");
                reply_if_awaited(reply, Err(LeaderError::from_log_error(reason, directory)));
            }
            CoordinatorStep::Promote { .. } => {
                tracing::debug!(why = %reason, "no learner is promoted");
                self.is_promoting = false;
            }
        }
    }

    /// Proposes new introductions and promotions.
    pub(super) fn tick(
        &mut self,
        cluster: &Cluster,
        directory: &Directory,
        proposals: &mut Proposals,
    ) {
        self.propose_introductions(cluster, proposals);
        self.ticks += 1;
        if self.ticks >= PROMOTION_TICKS {
            self.ticks = 0;
            self.promote(directory, proposals);
        }
    }

    /// Proposes the members' introductions that differ from the state.
    fn propose_introductions(&mut self, cluster: &Cluster, proposals: &mut Proposals) {
        // Skip an introduction that is already recorded, or already on its way into the log.
        for (id, replica) in &self.introductions {
            let is_recorded = cluster.replica(*id) == Some(replica);
            if self.members.contains(*id) && !is_recorded && self.proposed.get(id) != Some(replica)
            {
                self.proposed.insert(*id, replica.clone());
                let command = Command::SetCoordinator {
                    replica: *id,
                    description: replica.clone(),
                };
                proposals.propose(command, Waiter::Nobody);
            }
        }
    }

    /// Tries to make a learner a voter. The log rejects that until the learner has caught up.
    fn promote(&mut self, directory: &Directory, proposals: &mut Proposals) {
        let members = &self.members;
        let Some(&promote) = members.learners.first() else {
            return;
        };
        if self.is_promoting || members.is_joint() {
            return;
        }
        let replaced = self.replacements.get(&promote).copied();
        let replaced = replaced.filter(|old| members.contains(*old));
        if replaced == Some(directory.own_id()) {
            // A leader can't remove itself, so the next leader completes the replacement.
            return proposals.log.transfer_leadership();
        }
        self.is_promoting = true;
        let change = match replaced {
            Some(remove) => MembershipChange::Replace { remove, promote },
            None => MembershipChange::Promote(promote),
        };
        proposals.change_coordinators(change, CoordinatorStep::Promote { replaced });
    }
}

/// Adds the joining coordinator as a learner, once its `RecordAddress` step has been applied.
pub(super) fn on_command_applied(
    step: CoordinatorStep,
    result: CommandResult,
    proposals: &mut Proposals,
) {
    let CoordinatorStep::RecordAddress { replica, reply } = step else {
        let bug = Diagnostic::bug("unexpected state while adding or removing a coordinator");
        return tracing::error!(?step, "{bug}");
    };
    match expect_done(result) {
        Ok(()) => {
            let step = CoordinatorStep::AddLearner { reply };
            proposals.change_coordinators(MembershipChange::AddLearner(replica), step);
        }
        Err(error) => reply_if_awaited(reply, Err(error)),
    }
}

fn reply_if_awaited(reply: Option<Reply<()>>, result: Result<(), LeaderError>) {
    if let Some(reply) = reply {
        reply.send(result);
    }
}

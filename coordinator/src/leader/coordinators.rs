//! The coordinators themselves: who joins and leaves, where they are, and what all of them support.

mod requests;

use std::collections::BTreeMap;

use convoy_consensus::{MembershipChange, ProposalError, ReplicaId, Replicas};
use convoy_state_machine::replica::Replica;
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Cluster, Command, CommandResult, Rejection};

use super::clients::done;
use super::proposals::{Proposals, Waiting};
use super::{Refused, Reply};
use crate::replication::Directory;

/// Ticks between two tries to make a learner a voter: it takes a second to catch up, or hours.
const PROMOTION_TICKS: u32 = 5;

/// How the build of a coordinator is named that was added and not heard yet.
const UNHEARD_BUILD: &str = "unknown";

/// What a leader knows of the coordinators beyond the state.
#[derive(Debug, Default)]
pub(super) struct Coordinators {
    /// Who votes and learns, from consensus.
    members: Replicas,
    /// As each said of itself.
    introductions: BTreeMap<ReplicaId, Replica>,
    /// What was proposed of it in this term.
    announced: BTreeMap<ReplicaId, Replica>,
    /// Newcomers, each with whose place it takes.
    replacements: BTreeMap<ReplicaId, ReplicaId>,
    /// Newcomers, each with the `HOST:PORT` under which it was added.
    asked: BTreeMap<ReplicaId, String>,
    is_promoting: bool,
    ticks: u32,
}

/// What a change of coordinators waits for.
#[derive(Debug)]
pub(super) enum CoordinatorStep {
    /// The newcomer's address is in the state; then it is added.
    Known {
        replica: ReplicaId,
        reply: Option<Reply<()>>,
    },
    Added {
        reply: Option<Reply<()>>,
    },
    Removed {
        replica: ReplicaId,
        reply: Option<Reply<()>>,
    },
    /// A newcomer votes, perhaps in the place of another.
    Promoted {
        replaced: Option<ReplicaId>,
    },
}

impl Coordinators {
    pub(super) fn of(own: (ReplicaId, Replica)) -> Self {
        Self {
            introductions: [own].into(),
            ..Self::default()
        }
    }

    /// What was begun in a term is begun anew in the next.
    pub(super) fn end_term(&mut self) {
        self.announced.clear();
        self.replacements.clear();
        self.asked.clear();
        self.is_promoting = false;
    }

    pub(super) fn set_members(&mut self, members: Replicas) {
        self.members = members;
    }

    /// Remembers what another coordinator said of itself.
    ///
    /// One whose build is too old for the cluster can't apply what is committed, and is no part of it until it is upgraded.
    pub(super) fn introduced(
        &mut self,
        id: ReplicaId,
        replica: Replica,
        cluster: &Cluster,
    ) -> Result<(), Refused> {
        let (needed, supports) = (cluster.version(), replica.supports);
        if supports < needed {
            return Err(Refused::State(Rejection::ReplicaTooOld {
                replica: id,
                build: replica.build,
                supports,
                needed,
            }));
        }
        self.introductions.insert(id, replica);
        Ok(())
    }

    fn announce_newcomer(
        &mut self,
        replica: ReplicaId,
        address: String,
        reply: Option<Reply<()>>,
        cluster: &Cluster,
        proposals: &mut Proposals,
    ) {
        self.asked.insert(replica, address.clone());
        let command = Command::SetCoordinator {
            replica,
            description: Replica {
                raft_address: address.clone(),
                api_address: address,
                build: UNHEARD_BUILD.to_owned(),
                supports: cluster.version(),
            },
        };
        let step = CoordinatorStep::Known { replica, reply };
        proposals.propose(command, Waiting::Coordinator(step));
    }

    /// The change of a step is committed.
    pub(super) fn changed(&mut self, step: CoordinatorStep, proposals: &mut Proposals) {
        match step {
            CoordinatorStep::Known { .. } => {}
            CoordinatorStep::Added { reply } => {
                // A short log is copied by the next tick.
                self.ticks = PROMOTION_TICKS;
                tell(reply, Ok(()));
            }
            CoordinatorStep::Removed { replica, reply } => {
                let waiting = reply.map_or(Waiting::Nobody, Waiting::Client);
                proposals.propose(Command::RemoveCoordinator { replica }, waiting);
            }
            CoordinatorStep::Promoted { replaced } => {
                (self.is_promoting, self.ticks) = (false, PROMOTION_TICKS);
                if let Some(replica) = replaced {
                    proposals.propose(Command::RemoveCoordinator { replica }, Waiting::Nobody);
                }
            }
        }
    }

    pub(super) fn rejected(
        &mut self,
        step: CoordinatorStep,
        why: ProposalError,
        directory: &Directory,
    ) {
        match step {
            CoordinatorStep::Known { reply, .. }
            | CoordinatorStep::Added { reply }
            | CoordinatorStep::Removed { reply, .. } => {
                tracing::info!(%why, "change of coordinators rejected");
                tell(reply, Err(Refused::by_log(why, directory)));
            }
            CoordinatorStep::Promoted { .. } => {
                tracing::debug!(%why, "no learner is promoted");
                self.is_promoting = false;
            }
        }
    }

    /// What a leader does about the coordinators as time goes by.
    pub(super) fn tick(
        &mut self,
        cluster: &Cluster,
        directory: &Directory,
        proposals: &mut Proposals,
    ) {
        self.announce(cluster, proposals);
        if let Some(version) = next_version(cluster, &self.members) {
            tracing::info!(%version, "all coordinators support a newer cluster version");
            proposals.propose(Command::SetClusterVersion { version }, Waiting::Nobody);
        }
        self.ticks += 1;
        if self.ticks >= PROMOTION_TICKS {
            self.ticks = 0;
            self.promote(directory, proposals);
        }
    }

    /// Writes down what coordinators said of themselves, where it is new.
    fn announce(&mut self, cluster: &Cluster, proposals: &mut Proposals) {
        for (id, replica) in &self.introductions {
            let is_known = cluster.replica(*id) == Some(replica);
            if self.members.contains(*id) && !is_known && self.announced.get(id) != Some(replica) {
                self.announced.insert(*id, replica.clone());
                let command = Command::SetCoordinator {
                    replica: *id,
                    description: replica.clone(),
                };
                proposals.propose(command, Waiting::Nobody);
            }
        }
    }

    /// Tries to make a learner a voter; consensus says whether it has caught up.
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
            return proposals.log.hand_over();
        }
        self.is_promoting = true;
        let change = match replaced {
            Some(remove) => MembershipChange::Replace { remove, promote },
            None => MembershipChange::Promote(promote),
        };
        proposals.change_coordinators(change, CoordinatorStep::Promoted { replaced });
    }
}

/// The command of a step was applied, or refused.
pub(super) fn answered(step: CoordinatorStep, answer: CommandResult, proposals: &mut Proposals) {
    let CoordinatorStep::Known { replica, reply } = step else {
        return tracing::error!(?step, "is no step that a command ends");
    };
    match done(answer) {
        Ok(()) => {
            let step = CoordinatorStep::Added { reply };
            proposals.change_coordinators(MembershipChange::AddLearner(replica), step);
        }
        Err(refused) => tell(reply, Err(refused)),
    }
}

fn tell(reply: Option<Reply<()>>, answer: Result<(), Refused>) {
    if let Some(reply) = reply {
        reply.give(answer);
    }
}

/// The cluster version to go on to: the newest one that all members support, and all others that the state knows, if that is newer than the
/// committed one.
fn next_version(cluster: &Cluster, members: &Replicas) -> Option<ClusterVersion> {
    let mut everyone = members.voters.iter().chain(&members.learners);
    if !everyone.all(|id| cluster.replica(*id).is_some()) {
        return None;
    }
    let supported = cluster.replicas().map(|(_, replica)| replica.supports);
    let newest = supported.fold(ClusterVersion::NEWEST, Ord::min);
    (newest > cluster.version()).then_some(newest)
}

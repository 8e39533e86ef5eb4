//! Handles requests to describe, add, remove or replace coordinators. Each request is validated
//! before anything changes.

use convoy_consensus::{MembershipChange, ReplicaId};
use convoy_state_machine::{Cluster, Command};

use super::{CoordinatorStep, Coordinators};
use crate::leader::proposals::{Proposals, Waiter};
use crate::leader::{ClusterInfo, CoordinatorRequest, LeaderError, ReplaceProgress, Reply};
use crate::replication::Directory;

impl Coordinators {
    pub(in crate::leader) fn on_request(
        &mut self,
        request: CoordinatorRequest,
        cluster: &Cluster,
        directory: &Directory,
        proposals: &mut Proposals,
    ) {
        match request {
            CoordinatorRequest::Info { reply } => {
                let replicas = cluster.replicas();
                reply.send(Ok(ClusterInfo {
                    version: cluster.version(),
                    ended_jobs: cluster.endings(),
                    replicas: replicas
                        .map(|(id, replica)| (id, replica.clone()))
                        .collect(),
                }));
            }
            CoordinatorRequest::Add {
                replica,
                address,
                departed,
                reply,
            } => match self.check_joiner(replica, &address, &departed, cluster, directory) {
                Err(error) => reply.send(Err(error)),
                // A retry of a request that has already succeeded.
                Ok(()) if self.members.contains(replica) => reply.send(Ok(())),
                Ok(()) => {
                    self.start_adding(replica, address, Some(reply), proposals);
                }
            },
            CoordinatorRequest::Remove {
                replica,
                departed,
                reply,
            } => {
                let is_former_member = was_member(replica, &departed, cluster);
                self.remove(replica, is_former_member, reply, directory, proposals);
            }
            CoordinatorRequest::Replace {
                old,
                new,
                address,
                departed,
                reply,
            } => {
                let (pair, departed) = ((old, new), departed.as_slice());
                let progress = self.replace(pair, address, departed, cluster, directory, proposals);
                reply.send(progress);
            }
        }
    }

    fn remove(
        &self,
        replica: ReplicaId,
        is_former_member: bool,
        reply: Reply<()>,
        directory: &Directory,
        proposals: &mut Proposals,
    ) {
        if !self.members.contains(replica) {
            if !is_former_member {
                return reply.send(Err(self.no_such_member(replica)));
            }
            // Raft has already removed it, but its record may still be in the state.
            return proposals.propose(
                Command::RemoveCoordinator { replica },
                Waiter::Client(reply),
            );
        }
        if replica == directory.own_id() {
            if self.members.voters.len() == 1 {
                let reason =
                    format!("coordinator {replica} is the last voter and can't be removed");
                return reply.send(Err(LeaderError::MembershipChange(reason)));
            }
            // A leader can't remove itself. The client retries at the next leader.
            proposals.log.transfer_leadership();
            return reply.send(Err(LeaderError::NotLeader { leader: None }));
        }
        let reply = Some(reply);
        let step = CoordinatorStep::Remove { replica, reply };
        proposals.change_coordinators(MembershipChange::Remove(replica), step);
    }

    /// Performs the next step of replacing `old` with `new`: add `new` as a learner, wait for its
    /// promotion to voter, then remove `old`. An earlier leader may have done some of the steps.
    fn replace(
        &mut self,
        (old, new): (ReplicaId, ReplicaId),
        address: String,
        departed: &[ReplicaId],
        cluster: &Cluster,
        directory: &Directory,
        proposals: &mut Proposals,
    ) -> Result<ReplaceProgress, LeaderError> {
        let is_old_member = self.members.contains(old);
        let was_replaced = self.replacements.get(&new) == Some(&old);
        if !is_old_member && !was_replaced && !was_member(old, departed, cluster) {
            return Err(self.no_such_member(old));
        }
        self.check_joiner(new, &address, departed, cluster, directory)?;
        let is_new_voter = self.members.is_voter(new);
        // The cases below go from the last step of a replacement to the first.
        if !is_old_member {
            if is_new_voter {
                return Ok(ReplaceProgress::Done);
            }
            let reason = format!(
                "coordinator {old} has left already, so it can't be replaced; add coordinator {new} with `convoy cluster add` instead"
            );
            return Err(LeaderError::MembershipChange(reason));
        }
        if is_new_voter {
            if old == directory.own_id() {
                proposals.log.transfer_leadership();
                return Err(LeaderError::NotLeader { leader: None });
            }
            let step = CoordinatorStep::Remove {
                replica: old,
                reply: None,
            };
            proposals.change_coordinators(MembershipChange::Remove(old), step);
            return Ok(ReplaceProgress::WaitsFor(format!("{old} to leave")));
        }
        // With this entry, `promote` removes `old` in the same change that makes `new` a voter.
        self.replacements.insert(new, old);
        if self.members.contains(new) {
            return Ok(ReplaceProgress::WaitsFor(format!("{new} to catch up")));
        }
        self.start_adding(new, address, None, proposals);
        Ok(ReplaceProgress::WaitsFor(format!("{new} to be added")))
    }

    /// Checks that `replica` may join: either it has never been a member, or it is already a member
    /// at `address`, which means that the request is a retry.
    fn check_joiner(
        &self,
        replica: ReplicaId,
        address: &str,
        departed: &[ReplicaId],
        cluster: &Cluster,
        directory: &Directory,
    ) -> Result<(), LeaderError> {
        if self.members.contains(replica) {
            let known = self.known_addresses(replica, cluster, directory);
            if known.iter().any(|known| known == address) {
                return Ok(());
            }
            let known = known.first();
            let known = known.map_or_else(
                || "an unknown address".to_owned(),
                |known| format!("http://{known}"),
            );
            return Err(LeaderError::MembershipChange(format!(
                "coordinator {replica} is already a member at {known}, not at http://{address}. \
                 To resume an interrupted add or replace, pass its current address. To add a new \
                 coordinator, choose an id that has never been used"
            )));
        }
        if departed.contains(&replica) {
            return Err(LeaderError::MembershipChange(format!(
                "id {replica} belonged to an earlier coordinator and can't be reused: choose an id that has never been used"
            )));
        }
        Ok(())
    }

    /// Every `HOST:PORT` of `replica`, starting with the one displayed to users.
    fn known_addresses(
        &self,
        replica: ReplicaId,
        cluster: &Cluster,
        directory: &Directory,
    ) -> Vec<String> {
        let primary = directory.address_of(replica);
        let primary = primary.map(|address| format!("{}:{}", address.host(), address.port()));
        let recorded = cluster.replica(replica);
        let recorded = recorded.map(|recorded| [&recorded.raft_address, &recorded.api_address]);
        // A joiner may advertise a different address from the one that it was added under.
        let requested = self.requested_addresses.get(&replica);
        let others = recorded.into_iter().flatten().chain(requested).cloned();
        primary.into_iter().chain(others).collect()
    }

    fn no_such_member(&self, replica: ReplicaId) -> LeaderError {
        let members = &self.members;
        let voters = members.voters.iter().chain(&members.voters_outgoing);
        let learners = members.learners.iter().chain(&members.learners_next);
        let mut ids: Vec<ReplicaId> = voters.chain(learners).copied().collect();
        ids.sort_unstable();
        ids.dedup();
        let member_list: Vec<String> = ids.iter().map(ReplicaId::to_string).collect();
        let member_list = member_list.join(", ");
        LeaderError::MembershipChange(format!(
            "there is no coordinator {replica} (current coordinators: {member_list})"
        ))
    }
}

/// Whether `replica`, which isn't a member now, was one before.
fn was_member(replica: ReplicaId, departed: &[ReplicaId], cluster: &Cluster) -> bool {
    departed.contains(&replica) || cluster.replica(replica).is_some()
}

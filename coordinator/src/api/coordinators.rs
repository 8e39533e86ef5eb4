//! The `Coordinators` gRPC service: Raft status, membership changes, leadership transfer, and the
//! test of webhooks.

use std::time::Duration;

use convoy_common::address::CoordinatorAddress;
use convoy_consensus::{
    PeerStatus, ProposalError, ReplicaId, Replicas, Role, Status as ReplicaStatus,
};
use convoy_proto::v1;
use convoy_proto::v1::coordinators_server::Coordinators;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::Api;
use super::events::ReadSource;
use super::leader_calls::shutting_down;
use crate::leader::{ClusterInfo, CoordinatorRequest, Event, ReplaceProgress};

/// A leadership transfer completes within one election timeout, or not at all.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

#[tonic::async_trait]
impl Coordinators for Api {
    async fn status(
        &self,
        request: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusReply>, Status> {
        // With `any`, the caller accepts the view of a follower.
        if !request.into_inner().any && !self.directory.is_leader() {
            return Err(self.redirect());
        }
        let info = self.cluster_info().await?;
        let replica = self.replica_status().await?;
        Ok(Response::new(self.status_reply(&replica, &info)))
    }

    async fn add(
        &self,
        request: Request<v1::AddRequest>,
    ) -> Result<Response<v1::AddReply>, Status> {
        let v1::AddRequest { id, address } = request.into_inner();
        let (replica, address) = (replica_id(id)?, host_and_port(&address)?);
        let departed = self.replica_status().await?.departed;
        self.call_leader(|reply| {
            Event::Coordinator(CoordinatorRequest::Add {
                replica,
                address,
                departed,
                reply,
            })
        })
        .await?;
        Ok(Response::new(v1::AddReply {}))
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveRequest>,
    ) -> Result<Response<v1::RemoveReply>, Status> {
        let replica = replica_id(request.into_inner().id)?;
        let departed = self.replica_status().await?.departed;
        self.call_leader(|reply| {
            Event::Coordinator(CoordinatorRequest::Remove {
                replica,
                departed,
                reply,
            })
        })
        .await?;
        Ok(Response::new(v1::RemoveReply {}))
    }

    async fn replace(
        &self,
        request: Request<v1::ReplaceRequest>,
    ) -> Result<Response<v1::ReplaceReply>, Status> {
        let v1::ReplaceRequest {
            old_id,
            new_id,
            address,
        } = request.into_inner();
        let (old, new) = (replica_id(old_id)?, replica_id(new_id)?);
        if old == new {
            let reason =
                format!("coordinator {old} cannot replace itself: give the replacement a new id");
            return Err(Status::invalid_argument(reason));
        }
        let address = host_and_port(&address)?;
        let departed = self.replica_status().await?.departed;
        let progress = self
            .call_leader(|reply| {
                Event::Coordinator(CoordinatorRequest::Replace {
                    old,
                    new,
                    address,
                    departed,
                    reply,
                })
            })
            .await?;
        let (is_done, waits_for) = match progress {
            ReplaceProgress::Done => (true, String::new()),
            ReplaceProgress::WaitsFor(condition) => (false, condition),
        };
        Ok(Response::new(v1::ReplaceReply { is_done, waits_for }))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderReply>, Status> {
        let to = request.into_inner().to.map(ReplicaId);
        let mut directory = self.directory.clone();
        // Already done: the client is retrying because its response was lost.
        if let Some(leader) = directory.leader().filter(|leader| Some(*leader) == to) {
            return Ok(Response::new(v1::TransferLeaderReply { leader: leader.0 }));
        }
        self.replica
            .transfer(to)
            .await
            .map_err(|reason| self.transfer_error(&reason))?;
        match timeout(TRANSFER_TIMEOUT, directory.wait_for_other_leader()).await {
            Ok(Some(leader)) => Ok(Response::new(v1::TransferLeaderReply { leader: leader.0 })),
            Ok(None) => Err(shutting_down()),
            Err(_) => Err(Status::deadline_exceeded(format!(
                "no other coordinator became the leader within {TRANSFER_TIMEOUT:?}"
            ))),
        }
    }

    async fn test_webhooks(
        &self,
        _: Request<v1::TestWebhooksRequest>,
    ) -> Result<Response<v1::TestWebhooksReply>, Status> {
        // Only the leader sends webhooks.
        self.state(ReadSource::Leader).await?;
        let results = self.webhooks.test().await.into_iter();
        let results = results.map(|(name, error)| v1::WebhookResult { name, error });
        Ok(Response::new(v1::TestWebhooksReply {
            leader: self.directory.own_id().0,
            results: results.collect(),
        }))
    }
}

impl Api {
    pub(super) async fn replica_status(&self) -> Result<ReplicaStatus, Status> {
        self.replica.status().await.ok_or_else(shutting_down)
    }

    fn transfer_error(&self, reason: &ProposalError) -> Status {
        if matches!(reason, ProposalError::NotLeader { .. }) {
            return self.redirect();
        }
        Status::failed_precondition(reason.to_string())
    }

    fn status_reply(&self, replica: &ReplicaStatus, info: &ClusterInfo) -> v1::StatusReply {
        let role = match replica.role {
            Role::Leader { .. } => v1::CoordinatorRole::Leader,
            Role::Follower { .. } => v1::CoordinatorRole::Follower,
            Role::Candidate { .. } => v1::CoordinatorRole::Candidate,
        };
        let members = member_standings(&replica.members).into_iter();
        v1::StatusReply {
            id: replica.id.0,
            role: role.into(),
            term: replica.role.term(),
            leader: replica.role.leader(replica.id).map(|leader| leader.0),
            commit: replica.commit,
            applied: replica.applied,
            last_index: replica.last_index,
            snapshot_index: replica.snapshot_index,
            log_bytes: replica.journal_bytes,
            version: info.version.0,
            members: members
                .map(|(id, standing)| self.member_status(id, standing, replica, info))
                .collect(),
        }
    }

    fn member_status(
        &self,
        id: ReplicaId,
        standing: v1::CoordinatorStanding,
        replica: &ReplicaStatus,
        info: &ClusterInfo,
    ) -> v1::CoordinatorMember {
        let record = info.replicas.iter().find(|(member, _)| *member == id);
        let record = record.map(|(_, replica)| replica);
        let address = self.directory.address_of(id);
        let progress = replica.peers.iter().find(|peer| peer.id == id);
        v1::CoordinatorMember {
            id: id.0,
            standing: standing.into(),
            address: address.map_or_else(String::new, |address| address.to_string()),
            build: record.map_or_else(String::new, |replica| replica.build.clone()),
            progress: progress.map(peer_progress),
        }
    }
}

fn peer_progress(peer: &PeerStatus) -> v1::MemberProgress {
    v1::MemberProgress {
        matched: peer.matched,
        is_active: peer.is_active,
        needs_snapshot: peer.needs_snapshot,
    }
}

/// Lists each Raft member once, by id, as a voter, a learner or a voter that is being removed.
pub(super) fn member_standings(members: &Replicas) -> Vec<(ReplicaId, v1::CoordinatorStanding)> {
    let voters = members.voters.iter();
    let mut standings: Vec<_> = voters
        .map(|id| (*id, v1::CoordinatorStanding::Voter))
        .collect();
    let leaving = members.voters_outgoing.iter();
    let leaving = leaving.filter(|id| !members.voters.contains(id));
    standings.extend(leaving.map(|id| (*id, v1::CoordinatorStanding::Leaving)));
    let learners = members.learners.iter().chain(&members.learners_next);
    standings.extend(learners.map(|id| (*id, v1::CoordinatorStanding::Learner)));
    // A voter that is being demoted is in both `voters_outgoing` and `learners_next`.
    standings.sort_unstable_by_key(|(id, _)| *id);
    standings.dedup_by_key(|(id, _)| *id);
    standings
}

fn replica_id(id: u64) -> Result<ReplicaId, Status> {
    if id == 0 {
        return Err(Status::invalid_argument("0 is not a valid coordinator id"));
    }
    Ok(ReplicaId(id))
}

fn host_and_port(address: &str) -> Result<String, Status> {
    let address: CoordinatorAddress =
        address
            .parse()
            .map_err(|error: convoy_common::address::InvalidAddress| {
                Status::invalid_argument(error.to_string())
            })?;
    Ok(format!("{}:{}", address.host(), address.port()))
}

//! Tests adding, removing and replacing coordinators, and transferring leadership.

use convoy_client::{Caller, Endpoints};
use convoy_coordinator::{ReplicaLimits, StartMode};
use convoy_proto::v1;
use convoy_proto::v1::coordinators_client::CoordinatorsClient;

use crate::group::{Group, assert_jobs_exist, assert_mentions, submit};

pub(crate) async fn leader_client(group: &Group) -> CoordinatorsClient<convoy_client::Connection> {
    let leader = group.leader().await;
    CoordinatorsClient::new(group.channel(leader).await.unwrap())
}

pub(crate) async fn voters(group: &Group) -> Option<Vec<u64>> {
    let members = group.leader_status().await?.members;
    let voters = members
        .iter()
        .filter(|member| member.standing() == v1::CoordinatorStanding::Voter);
    Some(voters.map(|member| member.id).collect())
}

pub(crate) async fn wait_for_voters(group: &Group, expected: &[u64]) {
    let has_voters = || async { (voters(group).await? == expected).then_some(()) };
    let description = format!("the voters {expected:?}");
    group.eventually(&description, has_voters).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn added_coordinator_catches_up_and_votes_and_another_can_be_removed() {
    let mut group = Group::start_three().await;
    let jobs = group.jobs().await;
    let first = submit(&jobs).await;
    group.add_member(4, StartMode::Join, ReplicaLimits::default());
    group.start(4).await.unwrap();
    let add = v1::AddRequest {
        id: 4,
        address: group.endpoint(4).to_string(),
    };
    leader_client(&group).await.add(add).await.unwrap();
    wait_for_voters(&group, &[1, 2, 3, 4]).await;
    let removed = group.follower().await;
    let remove = v1::RemoveRequest { id: removed };
    leader_client(&group).await.remove(remove).await.unwrap();
    group.kill(removed);
    let remaining: Vec<u64> = (1..=4).filter(|id| *id != removed).collect();
    wait_for_voters(&group, &remaining).await;
    let second = submit(&jobs).await;
    assert_jobs_exist(&jobs, &[&first, &second]).await;
    let members = group.leader_status().await.unwrap().members;
    assert!(
        members.iter().all(|member| !member.address.is_empty()),
        "{members:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_coordinator_is_replaced() {
    let mut group = Group::start_three().await;
    let jobs = group.jobs().await;
    let first = submit(&jobs).await;
    let old_id = group.follower().await;
    group.kill(old_id);
    group.add_member(5, StartMode::Join, ReplicaLimits::default());
    group.start(5).await.unwrap();
    let replace = v1::ReplaceRequest {
        old_id,
        new_id: 5,
        address: group.endpoint(5).to_string(),
    };
    let done = || async {
        let reply = leader_client(&group).await.replace(replace.clone()).await;
        reply
            .is_ok_and(|reply| reply.get_ref().is_done)
            .then_some(())
    };
    group.eventually("the replacement", done).await;
    let mut expected: Vec<u64> = [1, 2, 3, 5].into();
    expected.retain(|id| *id != old_id);
    wait_for_voters(&group, &expected).await;
    let second = submit(&jobs).await;
    assert_jobs_exist(&jobs, &[&first, &second]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_transferred_to_the_requested_voter() {
    let group = Group::start_three().await;
    let to = group.follower().await;
    let transfer = v1::TransferLeaderRequest { to: Some(to) };
    let reply = leader_client(&group).await.transfer_leader(transfer).await;
    assert_eq!(reply.unwrap().into_inner().leader, to);
    assert_eq!(group.leader().await, to);
    let to_unknown_id = v1::TransferLeaderRequest { to: Some(9) };
    let result = leader_client(&group)
        .await
        .transfer_leader(to_unknown_id)
        .await;
    assert_mentions(
        &result.unwrap_err().message(),
        &["coordinator 9", "must be a voter"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_request_sent_to_a_follower_succeeds() {
    let group = Group::start_three().await;
    let (leader, follower) = (group.leader().await, group.follower().await);
    let endpoints = Endpoints::from(group.endpoint(follower));
    let client = convoy_client::CoordinatorsClient::new(Caller::new(endpoints));
    assert_ne!(client.transfer_leader(None).await.unwrap(), leader);
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinators_report_their_build_and_address() {
    let group = Group::start_three().await;
    let all_introduced = || async {
        let members = group.leader_status().await?.members;
        members
            .iter()
            .all(|member| !member.build.is_empty())
            .then_some(members)
    };
    let members = group.eventually("all introductions", all_introduced).await;
    for member in members {
        assert_eq!(member.address, group.endpoint(member.id).to_string());
    }
}

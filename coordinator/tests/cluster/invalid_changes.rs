//! Tests that invalid changes to the set of coordinators are rejected and have no effect.

use convoy_coordinator::{ReplicaLimits, StartMode};
use convoy_proto::v1;
use tonic::Status;

use crate::group::{Group, assert_mentions};
use crate::membership::{leader_client, voters, wait_for_voters};

/// An id that no coordinator ever had.
const UNKNOWN_ID: u64 = 9;

async fn add(group: &Group, id: u64, address_id: u64) -> Result<(), Status> {
    let address = group.endpoint(address_id).to_string();
    let request = v1::AddRequest { id, address };
    leader_client(group).await.add(request).await.map(|_| ())
}

async fn remove(group: &Group, id: u64) -> Result<(), Status> {
    let request = v1::RemoveRequest { id };
    leader_client(group).await.remove(request).await.map(|_| ())
}

async fn replace(
    group: &Group,
    old_id: u64,
    new_id: u64,
    address_id: u64,
) -> Result<v1::ReplaceReply, Status> {
    let request = v1::ReplaceRequest {
        old_id,
        new_id,
        address: group.endpoint(address_id).to_string(),
    };
    let reply = leader_client(group).await.replace(request).await;
    reply.map(tonic::Response::into_inner)
}

fn assert_address_mismatch(group: &Group, error: &Status, id: u64, requested: u64) {
    let (registered, requested) = (group.endpoint(id), group.endpoint(requested));
    let expected =
        format!("coordinator {id} is already a member at {registered}, not at {requested}. ");
    assert_mentions(&error.message(), &[&expected]);
}

/// Waits until both followers have caught up, and returns their ids.
async fn followers(group: &Group) -> [u64; 2] {
    let caught_up = || async {
        let leader = group.leader_status().await?;
        let members = leader.members.iter();
        let followers = members.filter(|member| {
            let progress = member.progress.as_ref();
            progress.is_some_and(|progress| progress.matched >= leader.commit)
        });
        let followers: Vec<u64> = followers.map(|member| member.id).collect();
        followers.try_into().ok()
    };
    group.eventually("both followers", caught_up).await
}

/// Adds a coordinator 4 that is never started, and so remains a learner.
async fn with_a_learner() -> Group {
    let mut group = Group::start_three().await;
    group.add_member(4, StartMode::Join, ReplicaLimits::default());
    add(&group, 4, 4).await.unwrap();
    group
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_can_replace_another_only_at_its_registered_address() {
    let group = Group::start_three().await;
    let [old, new] = followers(&group).await;
    let error = replace(&group, old, new, UNKNOWN_ID).await.unwrap_err();
    assert_address_mismatch(&group, &error, new, UNKNOWN_ID);
    assert_eq!(voters(&group).await.unwrap(), [1, 2, 3]);
    // With the right address, this is treated as resuming an interrupted replacement.
    let reply = replace(&group, old, new, new).await.unwrap();
    assert_eq!(reply.waits_for, format!("{old} to leave"));
    let remaining: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
    wait_for_voters(&group, &remaining).await;
    assert!(replace(&group, old, new, new).await.unwrap().is_done);
}

#[tokio::test(flavor = "multi_thread")]
async fn member_can_be_added_again_only_at_its_registered_address() {
    let group = with_a_learner().await;
    for id in [1, 4] {
        add(&group, id, id).await.unwrap();
        let error = add(&group, id, UNKNOWN_ID).await.unwrap_err();
        assert_address_mismatch(&group, &error, id, UNKNOWN_ID);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_can_replace_another_only_at_its_registered_address() {
    let group = with_a_learner().await;
    let error = replace(&group, 1, 4, UNKNOWN_ID).await.unwrap_err();
    assert_address_mismatch(&group, &error, 4, UNKNOWN_ID);
    let reply = replace(&group, 1, 4, 4).await.unwrap();
    assert_eq!(reply.waits_for, "4 to catch up");
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_coordinator_cannot_be_removed_or_replaced() {
    let group = with_a_learner().await;
    let expected = "there is no coordinator 9 (current coordinators: 1, 2, 3, 4)";
    let error = remove(&group, UNKNOWN_ID).await.unwrap_err();
    assert_mentions(&error.message(), &[expected]);
    for new in [1, 5] {
        let error = replace(&group, UNKNOWN_ID, new, new).await.unwrap_err();
        assert_mentions(&error.message(), &[expected]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn removal_is_idempotent_and_the_id_cannot_be_reused() {
    let mut group = Group::start_three().await;
    let [removed, other] = followers(&group).await;
    remove(&group, removed).await.unwrap();
    group.kill(removed);
    let remaining: Vec<u64> = (1..=3).filter(|id| *id != removed).collect();
    wait_for_voters(&group, &remaining).await;
    remove(&group, removed).await.unwrap();
    let expected = format!("id {removed} belonged to an earlier coordinator");
    let error = add(&group, removed, removed).await.unwrap_err();
    assert_mentions(&error.message(), &[&expected]);
    let error = replace(&group, other, removed, removed).await.unwrap_err();
    assert_mentions(&error.message(), &[&expected]);
    assert_eq!(voters(&group).await.unwrap(), remaining);
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_that_never_connected_can_be_added_again_at_another_address() {
    let group = with_a_learner().await;
    remove(&group, 4).await.unwrap();
    add(&group, 4, UNKNOWN_ID).await.unwrap();
}

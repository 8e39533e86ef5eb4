//! Tests the handshake ("introduction") that opens a Raft stream. An incompatible coordinator is
//! rejected with an error that names both mismatched values.

use convoy_proto::raft::v1;
use convoy_proto::raft::v1::raft_client::RaftClient;
use convoy_proto::v1::CoordinatorMember;
use tonic::{Code, Status};

use crate::group::{Group, submit};

/// An introduction of a fourth coordinator that is compatible with the group.
fn valid_introduction(group: &Group) -> v1::Introduction {
    v1::Introduction {
        cluster: group.members[&1].settings.replica.cluster,
        replica: 4,
        raft_address: "127.0.0.1:7700".to_owned(),
        api_address: "127.0.0.1:7700".to_owned(),
        build: "9.9.9".to_owned(),
    }
}

/// Opens a stream to coordinator `to` that starts with `introduction`.
async fn introduce(
    group: &Group,
    to: u64,
    introduction: Option<v1::Introduction>,
) -> Result<(), Status> {
    let first = v1::Delivery {
        introduction,
        messages: Vec::new(),
    };
    deliver(group, to, first).await
}

/// Sends a stream with a single delivery to coordinator `to`.
async fn deliver(group: &Group, to: u64, first: v1::Delivery) -> Result<(), Status> {
    let mut client = RaftClient::new(group.channel(to).await.unwrap());
    let result = client.deliver(tokio_stream::once(first)).await;
    result.map(drop)
}

async fn rejection_message(group: &Group, modify: impl FnOnce(&mut v1::Introduction)) -> String {
    let mut introduction = valid_introduction(group);
    modify(&mut introduction);
    let status = introduce(group, 1, Some(introduction)).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
    status.message().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn incompatible_coordinator_is_rejected_with_both_values() {
    let group = Group::start_three().await;
    group.leader().await;
    let cluster = valid_introduction(&group).cluster;
    let other_cluster = cluster + 1;
    assert_eq!(
        rejection_message(&group, |introduction| introduction.cluster = other_cluster).await,
        format!(
            "cluster name mismatch between two coordinators; set the same `cluster` in both configurations, or correct the addresses in `peers` (name hashes: receiver {cluster:016x}, sender {other_cluster:016x})"
        )
    );
    introduce(&group, 1, Some(valid_introduction(&group)))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_without_an_introduction_is_refused() {
    let group = Group::start_three().await;
    let status = introduce(&group, 1, None).await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument, "{status}");
    assert_eq!(
        status.message(),
        "protocol error: a stream between coordinators must begin with a handshake message"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn builds_may_differ_within_a_protocol_and_are_shown() {
    let group = Group::start_three().await;
    let leader = group.leader().await;
    let address = group.address(2).to_string();
    let upgraded = v1::Introduction {
        replica: 2,
        raft_address: address.clone(),
        api_address: address,
        ..valid_introduction(&group)
    };
    introduce(&group, leader, Some(upgraded)).await.unwrap();
    let shows_build = || async {
        let members = group.status(leader).await?.members;
        let is_upgraded = |member: &CoordinatorMember| member.id == 2 && member.build == "9.9.9";
        members.iter().any(is_upgraded).then_some(())
    };
    group.eventually("the build to be shown", shows_build).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_a_stream_that_impersonates_the_leader_causes_no_election() {
    let group = Group::through_proxies().await;
    let jobs = group.jobs().await;
    submit(&jobs).await;
    let leader = group.eventually("a leader", || group.leader_status()).await;
    for storage_id in 1..=3 {
        for id in (1..=3).filter(|id| *id != leader.id) {
            let forged = v1::RaftMessage {
                cluster: valid_introduction(&group).cluster,
                from: leader.id,
                to: id,
                birth: storage_id,
                ..Default::default()
            };
            let first = v1::Delivery {
                introduction: Some(v1::Introduction {
                    replica: leader.id,
                    ..valid_introduction(&group)
                }),
                messages: vec![forged],
            };
            deliver(&group, id, first).await.unwrap();
        }
        group.write_to_all(&jobs).await;
    }
    let current = group.leader_status().await.unwrap();
    assert_eq!((current.id, current.term), (leader.id, leader.term));
}

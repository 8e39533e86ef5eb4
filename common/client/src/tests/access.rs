//! Tests of authentication with a cluster key.

use convoy_access::ClusterKey;

use super::fake::{Behavior, DEADLINE, FakeCoordinator, endpoints, hello};
use crate::{AgentSession, ClientError, JobsClient};

fn key(first: u8) -> ClusterKey {
    let secret: [u8; 32] = std::array::from_fn(|index| first.wrapping_add(index as u8));
    ClusterKey::new(&secret).unwrap()
}

#[tokio::test]
async fn calls_and_sessions_carry_the_key() {
    let mut fake = FakeCoordinator::start(Behavior::Leader, Some(key(1))).await;
    let list = endpoints([&fake.address]).with_key(Some(key(1)));
    let jobs = JobsClient::connect(&list, DEADLINE).await.unwrap();
    jobs.submit("toy-1".to_owned(), 1).await.unwrap();
    fake.next_command().await;
    let _session = AgentSession::open(&list, hello(), DEADLINE).await.unwrap();
    assert!(fake.next_session().await.next_report().await.is_some());
}

#[tokio::test]
async fn authenticated_redirect_is_followed() {
    let leader = FakeCoordinator::start(Behavior::Leader, Some(key(1))).await;
    let behavior = Behavior::Follower(Some(leader.address.clone()));
    let follower = FakeCoordinator::start(behavior, Some(key(1))).await;
    let list = endpoints([&follower.address]).with_key(Some(key(1)));
    let jobs = JobsClient::connect(&list, DEADLINE).await.unwrap();
    jobs.submit("toy-1".to_owned(), 1).await.unwrap();
    assert_eq!(list.leader(), Some(leader.address.clone()));
}

#[tokio::test]
async fn wrong_or_missing_key_on_either_side_fails_immediately() {
    let cases = [
        (Some(1), Some(2), "does not match this cluster's"),
        (Some(1), None, "was not signed with the cluster key"),
        (None, Some(1), "did not prove that it has the cluster key"),
    ];
    for (server_key, client_key, expected) in cases {
        let fake = FakeCoordinator::start(Behavior::Leader, server_key.map(key)).await;
        let list = endpoints([&fake.address]).with_key(client_key.map(key));
        let error = AgentSession::open(&list, hello(), DEADLINE)
            .await
            .unwrap_err();
        assert!(matches!(error, ClientError::Rejected { .. }), "{error}");
        assert!(error.to_string().contains(expected), "{error}");
    }
}

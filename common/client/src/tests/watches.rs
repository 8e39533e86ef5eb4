//! Tests that `JobWatch` survives leader changes and never yields a stale view.

use std::sync::Arc;

use convoy_common::ids::JobId;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::fake::{Behavior, DEADLINE, FakeCoordinator, endpoints};
use crate::{ClientError, Endpoints, JobWatch, JobsClient};

async fn watch(list: &Endpoints) -> JobWatch {
    let jobs = JobsClient::connect(list, DEADLINE).await.unwrap();
    let job = JobId::try_from("toy-1".to_owned()).unwrap();
    jobs.watch(&job).await.unwrap()
}

/// Term and revision of the next view.
async fn next(watch: &mut JobWatch) -> (u64, u64) {
    let view = timeout(DEADLINE, watch.next())
        .await
        .expect("no view came")
        .unwrap()
        .unwrap();
    (view.term, view.revision)
}

#[tokio::test]
async fn views_arrive_in_order_without_duplicates() {
    let mut fake = FakeCoordinator::leader().await;
    let mut watch = watch(&endpoints([&fake.address])).await;
    let server_watch = fake.next_watch().await;
    assert_eq!(server_watch.request.job_id, "toy-1");
    for revision in [1, 2, 2, 3] {
        server_watch.send_view(7, revision).await;
    }
    assert_eq!(next(&mut watch).await, (7, 1));
    assert_eq!(next(&mut watch).await, (7, 2));
    assert_eq!(next(&mut watch).await, (7, 3));
}

#[tokio::test]
async fn watch_continues_at_the_new_leader_although_revisions_restart() {
    let (mut old, mut new) = (
        FakeCoordinator::leader().await,
        FakeCoordinator::start(Behavior::Follower(None), None).await,
    );
    let mut watch = watch(&endpoints([&old.address, &new.address])).await;
    let server_watch = old.next_watch().await;
    server_watch.send_view(1, 41).await;
    server_watch.send_view(1, 42).await;
    assert_eq!(next(&mut watch).await, (1, 41));
    assert_eq!(next(&mut watch).await, (1, 42));
    old.kill();
    new.set_behavior(Behavior::Leader);
    let server_watch = new.next_watch().await;
    assert_eq!(
        (server_watch.request.term, server_watch.request.revision),
        (1, 42)
    );
    server_watch.send_view(2, 1).await;
    assert_eq!(next(&mut watch).await, (2, 1));
}

#[tokio::test]
async fn broken_watch_reconnects_and_yields_only_new_views() {
    let mut fake = FakeCoordinator::leader().await;
    let mut watch = watch(&endpoints([&fake.address])).await;
    let server_watch = fake.next_watch().await;
    server_watch.send_view(1, 5).await;
    assert_eq!(next(&mut watch).await, (1, 5));
    drop(server_watch);
    let server_watch = fake.next_watch().await;
    server_watch.send_view(1, 5).await;
    let unavailable = Status::unavailable("it stepped down");
    server_watch.views.send(Err(unavailable)).await.unwrap();
    let server_watch = fake.next_watch().await;
    server_watch.send_view(1, 5).await;
    server_watch.send_view(1, 6).await;
    assert_eq!(next(&mut watch).await, (1, 6));
}

#[tokio::test]
async fn views_from_a_stale_leader_are_ignored() {
    let (mut old, mut new) = (
        FakeCoordinator::leader().await,
        FakeCoordinator::leader().await,
    );
    let mut watch = watch(&endpoints([&old.address, &new.address])).await;
    let stale_watch = old.next_watch().await;
    stale_watch.send_view(1, 3).await;
    assert_eq!(next(&mut watch).await, (1, 3));
    // Redirect the client to the new leader.
    old.set_behavior(Behavior::Follower(Some(new.address.clone())));
    drop(stale_watch);
    let server_watch = new.next_watch().await;
    server_watch.send_view(2, 1).await;
    assert_eq!(next(&mut watch).await, (2, 1));
    // Make it return to the old coordinator, which claims to be the leader again.
    old.set_behavior(Behavior::Leader);
    drop(server_watch);
    let stale_watch = old.next_watch().await;
    old.set_behavior(Behavior::Follower(Some(new.address.clone())));
    stale_watch.send_view(1, 4).await;
    let server_watch = new.next_watch().await;
    server_watch.send_view(2, 2).await;
    assert_eq!(next(&mut watch).await, (2, 2));
}

#[tokio::test]
async fn job_that_the_new_leader_does_not_know_ends_the_watch() {
    let mut fake = FakeCoordinator::leader().await;
    let mut watch = watch(&endpoints([&fake.address])).await;
    let server_watch = fake.next_watch().await;
    fake.reject_next([Status::not_found("there is no job toy-1")]);
    drop(server_watch);
    let error = timeout(DEADLINE, watch.next()).await.unwrap().unwrap_err();
    assert!(
        matches!(
            error,
            ClientError::Rejected {
                code: Code::NotFound,
                ..
            }
        ),
        "{error}"
    );
    assert!(watch.next().await.unwrap().is_none(), "and that was all");
}

#[tokio::test]
async fn watching_an_unknown_job_fails_immediately() {
    let fake = FakeCoordinator::leader().await;
    fake.reject_next([Status::not_found("there is no job toy-1")]);
    let jobs = JobsClient::connect(&endpoints([&fake.address]), DEADLINE)
        .await
        .unwrap();
    let job = JobId::try_from("toy-1".to_owned()).unwrap();
    assert!(matches!(
        jobs.watch(&job).await,
        Err(ClientError::Rejected { .. })
    ));
}

#[tokio::test]
async fn dropping_the_watch_closes_its_stream() {
    let mut fake = FakeCoordinator::leader().await;
    let watch = Arc::new(watch(&endpoints([&fake.address])).await);
    let server_watch = fake.next_watch().await;
    drop(watch);
    timeout(DEADLINE, server_watch.views.closed())
        .await
        .unwrap();
}

//! Tests of leader discovery, failover and command retries with several fake coordinators.

use std::time::Duration;

use convoy_wire::redirect::Redirect;
use tonic::Status;

use super::fake::{Behavior, DEADLINE, FakeCoordinator, endpoints, hello, unused_address};
use crate::{AgentSession, Caller, ClientError, Endpoints, JobsClient};

async fn follower(leader: Option<&FakeCoordinator>) -> FakeCoordinator {
    let leader = leader.map(|leader| leader.address.clone());
    FakeCoordinator::start(Behavior::Follower(leader), None).await
}

/// A client that has not connected yet.
fn jobs(list: &Endpoints) -> JobsClient {
    JobsClient::new(Caller::new(list.clone()))
}

async fn submit(jobs: &JobsClient) {
    assert_eq!(
        jobs.submit("toy-1".to_owned(), 1).await.unwrap().as_str(),
        "toy-1"
    );
}

#[tokio::test]
async fn follower_redirects_to_the_leader_which_is_cached() {
    let leader = FakeCoordinator::leader().await;
    let follower = follower(Some(&leader)).await;
    let list = endpoints([&follower.address, &leader.address]);
    let jobs = jobs(&list);
    for _ in 0..3 {
        submit(&jobs).await;
    }
    assert_eq!((follower.call_count(), leader.call_count()), (1, 3));
    assert_eq!(list.leader(), Some(leader.address.clone()));
    let _session = AgentSession::open(&list, hello(), DEADLINE).await.unwrap();
    assert_eq!(
        follower.call_count(),
        1,
        "sessions profit from what calls have learnt"
    );
}

#[tokio::test]
async fn leader_that_is_not_on_the_list_is_found() {
    let leader = FakeCoordinator::leader().await;
    let follower = follower(Some(&leader)).await;
    let list = endpoints([&follower.address]);
    submit(&jobs(&list)).await;
    assert_eq!(list.leader(), Some(leader.address.clone()));
}

#[tokio::test]
async fn dead_coordinators_are_skipped() {
    let leader = FakeCoordinator::leader().await;
    let list = endpoints([
        &unused_address().await,
        &unused_address().await,
        &leader.address,
    ]);
    submit(&jobs(&list)).await;
}

#[tokio::test]
async fn fail_fast_client_does_not_wait_when_connections_are_refused() {
    let list = endpoints([&unused_address().await, &unused_address().await]).with_fail_fast();
    let error = jobs(&list).list_jobs(true).await.unwrap_err();
    let addresses = list.to_string().replace(',', ", ");
    assert_eq!(
        error.to_string(),
        format!(
            "cannot list the jobs: no coordinator is listening at {addresses}; start one there, or specify the address of a running cluster"
        )
    );
}

#[tokio::test]
async fn fail_fast_client_waits_for_a_cluster_that_responded_before() {
    let mut fake = FakeCoordinator::leader().await;
    let list = endpoints([&fake.address]).with_fail_fast();
    submit(&jobs(&list)).await;
    fake.kill();
    let limit = Duration::from_millis(300);
    let error = AgentSession::open(&list, hello(), limit).await.unwrap_err();
    let message = error.to_string();
    assert!(message.contains("tried for 300 ms"), "{message}");
}

#[tokio::test]
async fn unresponsive_last_leader_is_skipped() {
    let mut old = FakeCoordinator::leader().await;
    let list = endpoints([&old.address]);
    submit(&jobs(&list)).await;
    old.next_command().await;
    // Like a paused process: connections stay open, but nothing is sent.
    old.set_behavior(Behavior::Hang);
    let new = FakeCoordinator::leader().await;
    let list = endpoints([&old.address, &new.address]);
    list.set_leader(&old.address);
    submit(&jobs(&list)).await;
    assert_eq!(list.leader(), Some(new.address.clone()));
}

#[tokio::test]
async fn client_retries_during_an_election() {
    let (first, second) = (follower(None).await, FakeCoordinator::leader().await);
    let electing = || Redirect { leader: None }.status();
    second.reject_next([electing(), electing(), electing()]);
    let list = endpoints([&first.address, &second.address]);
    submit(&jobs(&list)).await;
    assert_eq!((first.call_count(), second.call_count()), (4, 4));
}

#[tokio::test]
async fn command_with_lost_response_is_retried_at_the_new_leader_with_the_same_origin() {
    let mut old = FakeCoordinator::start(Behavior::ApplyThenHang, None).await;
    let mut new = follower(None).await;
    let list = endpoints([&old.address, &new.address]);
    let jobs = jobs(&list);
    let submitting = tokio::spawn(async move { jobs.submit("toy-1".to_owned(), 1).await });
    let first = old.next_command().await;
    new.set_behavior(Behavior::Leader);
    old.kill();
    assert_eq!(submitting.await.unwrap().unwrap().as_str(), "toy-1");
    assert_eq!(new.next_command().await, first);
}

/// Returns the client's error when one coordinator applies a command without responding and the
/// next rejects the retry.
async fn reject_after_lost_response(rejection: Status) -> ClientError {
    let mut old = FakeCoordinator::start(Behavior::ApplyThenHang, None).await;
    let new = FakeCoordinator::leader().await;
    new.reject_next([rejection]);
    let jobs = jobs(&endpoints([&old.address, &new.address]));
    let submitting = tokio::spawn(async move { jobs.submit("toy-1".to_owned(), 1).await });
    old.next_command().await;
    old.kill();
    submitting.await.unwrap().unwrap_err()
}

#[tokio::test]
async fn disk_full_rejection_warns_that_an_earlier_attempt_may_have_run() {
    let disk_full = || Status::resource_exhausted("nothing is written down at the moment");
    let error = reject_after_lost_response(disk_full()).await;
    let message = error.to_string();
    assert!(
        message.ends_with(
            "refused to submit the job: nothing is written down at the moment. An earlier attempt \
             may still have taken effect"
        ),
        "{message}"
    );
    let fake = FakeCoordinator::leader().await;
    fake.reject_next([disk_full()]);
    let jobs = jobs(&endpoints([&fake.address]));
    let error = jobs.submit("toy-1".to_owned(), 1).await.unwrap_err();
    let message = error.to_string();
    assert!(!message.contains("earlier"), "there was none: {message}");
}

#[tokio::test]
async fn definitive_rejection_does_not_warn_about_earlier_attempts() {
    let job_ended = Status::failed_precondition("job toy-1 is over");
    let message = reject_after_lost_response(job_ended).await.to_string();
    assert!(message.ends_with("job toy-1 is over"), "{message}");
}

#[tokio::test]
async fn commands_of_one_client_run_sequentially() {
    let mut fake = FakeCoordinator::leader().await;
    let jobs = jobs(&endpoints([&fake.address]));
    let calls = (0..20).map(|_| {
        let jobs = jobs.clone();
        tokio::spawn(async move { submit(&jobs).await })
    });
    for call in calls.collect::<Vec<_>>() {
        call.await.unwrap();
    }
    for sequence in 1..=20 {
        assert_eq!(fake.next_command().await.sequence, sequence);
    }
}

#[tokio::test]
async fn second_client_on_a_connection_has_its_own_sequence() {
    let mut fake = FakeCoordinator::leader().await;
    let caller = Caller::new(endpoints([&fake.address]));
    let other = caller.with_new_client_id();
    submit(&JobsClient::new(caller)).await;
    submit(&JobsClient::new(other)).await;
    let (first, second) = (fake.next_command().await, fake.next_command().await);
    assert_eq!((first.sequence, second.sequence), (1, 1));
    assert_ne!(first.client_id, second.client_id);
}

#[tokio::test]
async fn timeout_error_lists_the_failures_of_each_coordinator() {
    let first = follower(None).await;
    let second = follower(Some(&first)).await;
    let dead = unused_address().await;
    let list = endpoints([&first.address, &second.address, &dead]);
    let error = AgentSession::open(&list, hello(), Duration::from_millis(300))
        .await
        .unwrap_err();
    let ClientError::Unreachable(unreachable) = &error else {
        panic!("{error}")
    };
    assert!(
        unreachable.is_leaderless && !unreachable.may_have_run,
        "{error}"
    );
    let failures = &unreachable.failures;
    assert_eq!(failures.len(), 3);
    for (endpoint, address, text) in [
        (
            &failures[0],
            &first.address,
            "it is a follower with no known leader".to_owned(),
        ),
        (
            &failures[1],
            &second.address,
            format!(
                "it is a follower and reports {} as the leader",
                first.address
            ),
        ),
    ] {
        assert_eq!(endpoint.address, *address);
        let count = endpoint
            .failures
            .iter()
            .find(|(message, _)| *message == text);
        assert!(count.is_some_and(|(_, count)| *count > 1), "{error}");
    }
    assert!(
        failures[2].failures[0].0.contains("onnection refused"),
        "{error}"
    );
    let text = error.to_string();
    let list = list.to_string().replace(',', ", ");
    assert!(
        text.starts_with(&format!(
            "no leader could be found at {list} to keep the agent connected (tried for 300 ms): {}: ",
            first.address
        )),
        "{text}"
    );
}

async fn submit_until_timeout(fake: &FakeCoordinator, limit: Duration) -> ClientError {
    let caller = Caller::new(endpoints([&fake.address]));
    let submit = |connection, _| async move {
        let mut stub = convoy_proto::v1::jobs_client::JobsClient::new(connection);
        stub.submit(convoy_proto::v1::SubmitRequest::default())
            .await
    };
    let submitted = caller.command("submit the job", limit, submit).await;
    submitted.unwrap_err()
}

#[tokio::test]
async fn timeout_error_warns_if_the_command_may_have_run() {
    let fake = FakeCoordinator::start(Behavior::ApplyThenHang, None).await;
    let error = submit_until_timeout(&fake, Duration::from_millis(100)).await;
    assert!(
        error.to_string().ends_with(
            "no answer in time (happened once). The request may still have taken effect"
        ),
        "{error}"
    );
    fake.set_behavior(Behavior::Follower(None));
    let error = submit_until_timeout(&fake, Duration::from_millis(100)).await;
    let text = error.to_string();
    assert_eq!(
        text.contains("may still have taken effect"),
        // The deadline may expire during the last attempt, which leaves its outcome unknown.
        text.contains("no answer in time"),
        "a follower has certainly not done it: {text}"
    );
}

#[tokio::test]
async fn command_pending_at_a_deposed_leader_may_have_run() {
    let fake = follower(None).await;
    fake.reject_next([Redirect { leader: None }.undecided_status()]);
    let error = submit_until_timeout(&fake, Duration::from_millis(300)).await;
    let ClientError::Unreachable(unreachable) = error else {
        panic!("{error}")
    };
    assert!(unreachable.may_have_run, "{unreachable}");
}

//! Tests of sessions and calls against one fake coordinator. The submodules cover several
//! coordinators.

mod access;
mod event_log;
mod events;
mod fake;
mod leaders;
mod links;
mod protocols;
mod watches;

use std::time::Duration;

use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::{AgentSession, ClientError, CoordinatorAddress, Endpoints, JobsClient, SessionClosed};

use fake::{DEADLINE, FakeCoordinator, endpoints, hello, leaving, unused_address, welcome};

/// Starts a fake leader and returns it with endpoints that point to it.
async fn coordinator() -> (Endpoints, FakeCoordinator) {
    let fake = FakeCoordinator::leader().await;
    (endpoints([&fake.address]), fake)
}

async fn session(endpoints: &Endpoints) -> AgentSession {
    AgentSession::open(endpoints, hello(), DEADLINE)
        .await
        .unwrap()
}

#[tokio::test]
async fn session_sends_hello_first_and_preserves_report_order() {
    let (endpoints, mut fake) = coordinator().await;
    let mut session = session(&endpoints).await;
    session.send(leaving("one")).await.unwrap();
    session.reporter().send(leaving("two")).await.unwrap();
    let mut server_session = fake.next_session().await;
    assert_eq!(
        server_session.next_report().await,
        Some(Report::Hello(hello()))
    );
    assert_eq!(
        server_session.next_non_heartbeat().await,
        Some(leaving("one"))
    );
    assert_eq!(
        server_session.next_non_heartbeat().await,
        Some(leaving("two"))
    );
    server_session.send_directive(welcome(7)).await;
    assert_eq!(session.next_directive().await.unwrap(), Some(welcome(7)));
}

#[tokio::test]
async fn heartbeats_are_sent_automatically() {
    let (endpoints, mut fake) = coordinator().await;
    let _session = session(&endpoints).await;
    let mut server_session = fake.next_session().await;
    server_session.next_report().await;
    for _ in 0..2 {
        assert_eq!(
            server_session.next_report().await,
            Some(Report::Heartbeat(v1::Heartbeat::default()))
        );
    }
}

#[tokio::test]
async fn close_flushes_queued_reports_and_rejects_later_ones() {
    let (endpoints, mut fake) = coordinator().await;
    let session = session(&endpoints).await;
    let reporter = session.reporter();
    for number in 0..100 {
        session.send(leaving(&number.to_string())).await.unwrap();
    }
    let coordinator = tokio::spawn(async move {
        let mut server_session = fake.next_session().await;
        let mut reports = Vec::new();
        while let Some(report) = server_session.next_non_heartbeat().await {
            reports.push(report);
        }
        // Keep `fake` alive: dropping it would cut the connection.
        (reports, fake)
    });
    assert!(
        session.close(DEADLINE).await,
        "the coordinator ends its side once it has read ours"
    );
    let (reports, _fake) = coordinator.await.unwrap();
    assert_eq!(reports.len(), 101);
    assert_eq!(reports.last(), Some(&leaving("99")));
    assert_eq!(reporter.send(leaving("late")).await, Err(SessionClosed));
    assert_eq!(reporter.try_send(leaving("late")), Err(SessionClosed));
}

#[tokio::test]
async fn dropped_session_is_noticed_by_the_coordinator() {
    let (endpoints, mut fake) = coordinator().await;
    let session = session(&endpoints).await;
    let reporter = session.reporter();
    let mut server_session = fake.next_session().await;
    server_session.next_report().await;
    drop(session);
    assert_eq!(server_session.next_non_heartbeat().await, None);
    timeout(DEADLINE, reporter.closed()).await.unwrap();
}

#[tokio::test]
async fn reporter_notices_when_the_coordinator_closes_the_session() {
    let (endpoints, mut fake) = coordinator().await;
    let mut session = session(&endpoints).await;
    drop(fake.next_session().await);
    assert!(matches!(session.next_directive().await, Ok(None)));
    timeout(DEADLINE, session.reporter().closed())
        .await
        .unwrap();
    assert_eq!(session.send(leaving("late")).await, Err(SessionClosed));
}

#[tokio::test]
async fn directive_of_unknown_kind_is_refused() {
    let (endpoints, mut fake) = coordinator().await;
    let mut session = session(&endpoints).await;
    let server_session = fake.next_session().await;
    server_session
        .directives
        .send(Ok(v1::AgentDirective { directive: None }))
        .await
        .unwrap();
    let error = session.next_directive().await.unwrap_err();
    assert!(matches!(error, ClientError::Malformed { .. }), "{error}");
}

#[tokio::test]
async fn rejection_stops_retries_and_reports_the_reason() {
    let (endpoints, fake) = coordinator().await;
    fake.reject_next([Status::failed_precondition(
        "protocol version 1 is spoken here, not 9",
    )]);
    let error = AgentSession::open(&endpoints, hello(), DEADLINE)
        .await
        .unwrap_err();
    assert!(!error.is_connection_loss());
    assert_eq!(
        error.to_string(),
        format!(
            "the coordinator at {endpoints} refused to keep the agent connected: protocol version 1 is spoken here, not 9"
        )
    );
}

#[tokio::test]
async fn session_is_tried_again_until_the_coordinator_is_ready() {
    let (endpoints, mut fake) = coordinator().await;
    fake.reject_next([
        Status::unavailable("starting"),
        Status::unavailable("starting"),
    ]);
    let _session = session(&endpoints).await;
    assert_eq!(
        fake.next_session().await.next_report().await,
        Some(Report::Hello(hello()))
    );
}

#[tokio::test]
async fn unreachable_error_names_the_address_and_the_failures() {
    let address = unused_address().await;
    let endpoints = Endpoints::from(address.clone());
    let error = JobsClient::connect(&endpoints, Duration::from_millis(100))
        .await
        .unwrap_err();
    let text = error.to_string();
    assert!(matches!(error, ClientError::Unreachable(_)));
    assert!(
        text.starts_with(&format!(
            "no coordinator could be reached at {address} to connect (tried for 100 ms): {address}: "
        )),
        "{text}"
    );
    // The deadline may cut the last attempt short, which adds a failure of another kind.
    assert!(
        text.contains("onnection refused") && text.contains(" times)"),
        "{text}"
    );
}

#[tokio::test]
async fn coordinator_that_accepts_but_never_responds_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address: CoordinatorAddress = listener.local_addr().unwrap().into();
    let error = AgentSession::open(&address.into(), hello(), Duration::from_millis(100))
        .await
        .unwrap_err();
    assert!(matches!(error, ClientError::Unreachable(_)), "{error}");
    assert!(
        error
            .to_string()
            .ends_with("no answer in time (happened once)"),
        "{error}"
    );
}

#[tokio::test]
async fn retry_reuses_its_sequence_number_and_next_command_increments_it() {
    let (endpoints, mut fake) = coordinator().await;
    let jobs = JobsClient::connect(&endpoints, DEADLINE).await.unwrap();
    fake.reject_next([Status::unavailable("the leader changed")]);
    let first = jobs.submit("first-1".to_owned(), 2).await.unwrap();
    assert_eq!(first.as_str(), "first-1");
    // A clone is the same client.
    jobs.clone().cancel(&first, "Ctrl-C").await.unwrap();
    let second = jobs.submit("second-2".to_owned(), 2).await.unwrap();
    assert_eq!(second.as_str(), "second-2");
    let mut numbers = Vec::new();
    let mut clients = Vec::new();
    for _ in 0..4 {
        let origin = fake.next_command().await;
        numbers.push(origin.sequence);
        clients.push(origin.client_id);
    }
    assert_eq!(numbers, [1, 1, 2, 3]);
    clients.dedup();
    assert_eq!(clients.len(), 1);
}

#[tokio::test]
async fn invalid_job_id_in_the_response_is_an_error() {
    let (endpoints, _fake) = coordinator().await;
    let jobs = JobsClient::connect(&endpoints, DEADLINE).await.unwrap();
    let error = jobs.submit("../elsewhere".to_owned(), 2).await.unwrap_err();
    assert!(matches!(error, ClientError::Malformed { .. }), "{error}");
}

#[tokio::test]
async fn job_calls_return_the_coordinators_responses() {
    let (endpoints, fake) = coordinator().await;
    let jobs = JobsClient::connect(&endpoints, DEADLINE).await.unwrap();
    let job = jobs.submit("toy-1".to_owned(), 1).await.unwrap();
    assert_eq!(jobs.describe(&job).await.unwrap().job_id, "toy-1");
    fake.reject_next([Status::not_found("there is no job toy-1")]);
    let error = jobs.cancel(&job, "Ctrl-C").await.unwrap_err();
    assert!(matches!(
        error,
        ClientError::Rejected {
            code: Code::NotFound,
            ..
        }
    ));
    assert!(
        error
            .to_string()
            .ends_with("refused to cancel the job: there is no job toy-1"),
        "{error}"
    );
}

#[test]
fn call_futures_are_send() {
    fn assert_send<T: Send>(_: impl Fn(JobsClient, Endpoints) -> T) {}
    assert_send(|_, list| async move { AgentSession::open(&list, hello(), DEADLINE).await });
    assert_send(|_, list| async move { JobsClient::connect(&list, DEADLINE).await });
    assert_send(|jobs, _| async move {
        let job = jobs.submit(String::new(), 1).await?;
        jobs.watch(&job).await?.next().await
    });
}

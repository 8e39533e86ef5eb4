//! Tests of how `Link` reopens broken sessions, and when it gives up.

use std::time::Duration;

use convoy_common::address::CoordinatorAddress;
use convoy_proto::v1::agent_directive::Directive;
use convoy_proto::v1::agent_report::Report;
use tokio::time::timeout;
use tonic::Status;

use super::fake::{Behavior, DEADLINE, FakeCoordinator, endpoints, hello, leaving, welcome};
use crate::{AgentSide, Endpoints, Link, LinkEvent, Reporter};

fn link(list: &Endpoints) -> Link<AgentSide> {
    Link::start(list.clone(), hello(), DEADLINE)
}

async fn next(link: &mut Link<AgentSide>) -> LinkEvent<AgentSide> {
    timeout(DEADLINE, link.next())
        .await
        .expect("nothing happened on the link")
}

async fn expect_opened(link: &mut Link<AgentSide>) -> (CoordinatorAddress, Reporter<AgentSide>) {
    let event = next(link).await;
    let debug_text = format!("{event:?}");
    let LinkEvent::Opened {
        coordinator,
        reporter,
    } = event
    else {
        panic!("{debug_text} instead of a session")
    };
    (coordinator, reporter)
}

async fn expect_lost(link: &mut Link<AgentSide>) -> String {
    let event = next(link).await;
    let debug_text = format!("{event:?}");
    let LinkEvent::Lost { reason } = event else {
        panic!("{debug_text} instead of a loss")
    };
    reason
}

async fn expect_failed(link: &mut Link<AgentSide>) -> String {
    let event = next(link).await;
    let debug_text = format!("{event:?}");
    let LinkEvent::Failed { reason } = event else {
        panic!("{debug_text} instead of the end")
    };
    reason
}

async fn expect_directive(link: &mut Link<AgentSide>) -> Directive {
    let event = next(link).await;
    let debug_text = format!("{event:?}");
    let LinkEvent::Directive(directive) = event else {
        panic!("{debug_text} instead of a directive")
    };
    directive
}

#[tokio::test]
async fn session_is_opened_again_at_the_new_leader_when_the_old_one_dies() {
    let (mut old, mut new) = (
        FakeCoordinator::leader().await,
        FakeCoordinator::start(Behavior::Follower(None), None).await,
    );
    let list = endpoints([&old.address, &new.address]);
    let mut link = link(&list);
    assert_eq!(expect_opened(&mut link).await.0, old.address);
    old.next_session().await.send_directive(welcome(1)).await;
    assert_eq!(expect_directive(&mut link).await, welcome(1));

    old.kill();
    assert!(
        expect_lost(&mut link)
            .await
            .contains(&old.address.to_string())
    );
    new.set_behavior(Behavior::Leader);
    let (coordinator, reporter) = expect_opened(&mut link).await;
    assert_eq!(coordinator, new.address);
    let mut server_session = new.next_session().await;
    assert_eq!(
        server_session.next_report().await,
        Some(Report::Hello(hello()))
    );
    reporter.send(leaving("again")).await.unwrap();
    assert_eq!(
        server_session.next_non_heartbeat().await,
        Some(leaving("again"))
    );
}

#[tokio::test]
async fn link_follows_the_redirect_of_a_leader_that_stepped_down() {
    let (mut old, mut new) = (
        FakeCoordinator::leader().await,
        FakeCoordinator::leader().await,
    );
    // The successor is not even on the list.
    let list = endpoints([&old.address]);
    let mut link = link(&list);
    expect_opened(&mut link).await;
    let session = old.next_session().await;
    old.set_behavior(Behavior::Follower(Some(new.address.clone())));
    drop(session);
    expect_lost(&mut link).await;
    assert_eq!(expect_opened(&mut link).await.0, new.address);
    new.next_session().await;
}

#[tokio::test]
async fn rejected_peer_does_not_reconnect() {
    let mut fake = FakeCoordinator::leader().await;
    let list = endpoints([&fake.address]);
    let mut link = link(&list);
    expect_opened(&mut link).await;
    fake.reject_next([Status::failed_precondition("incarnation 3 was evicted")]);
    drop(fake.next_session().await);
    expect_lost(&mut link).await;
    assert!(
        expect_failed(&mut link)
            .await
            .ends_with("incarnation 3 was evicted")
    );
}

#[tokio::test]
async fn peer_whose_hello_was_late_tries_again() {
    let fake = FakeCoordinator::leader().await;
    fake.reject_next([Status::deadline_exceeded("its hello did not come")]);
    expect_opened(&mut link(&endpoints([&fake.address]))).await;
}

#[tokio::test]
async fn peer_whose_clock_jumped_tries_until_the_clocks_agree() {
    let mut fake = FakeCoordinator::leader().await;
    let list = endpoints([&fake.address]);
    let mut link = link(&list);
    expect_opened(&mut link).await;
    let mut clock_skew = Status::unauthenticated("the caller's clock is 900 s behind this one's");
    let metadata = clock_skew.metadata_mut();
    metadata.insert("convoy-clocks-differ", "1".parse().unwrap());
    fake.reject_next([clock_skew.clone(), clock_skew]);
    drop(fake.next_session().await);
    expect_lost(&mut link).await;
    expect_opened(&mut link).await;
}

#[tokio::test]
async fn replaced_session_does_not_reconnect() {
    let mut fake = FakeCoordinator::leader().await;
    let list = endpoints([&fake.address]);
    let mut link = link(&list);
    expect_opened(&mut link).await;
    let server_session = fake.next_session().await;
    let replaced = Status::aborted("node local opened a newer session, which replaces this one");
    server_session.directives.send(Err(replaced)).await.unwrap();
    assert!(expect_failed(&mut link).await.contains("newer session"));
}

#[tokio::test]
async fn agent_skips_a_directive_that_it_does_not_know() {
    let mut fake = FakeCoordinator::leader().await;
    let mut link = link(&endpoints([&fake.address]));
    expect_opened(&mut link).await;
    let server_session = fake.next_session().await;
    let unknown = convoy_proto::v1::AgentDirective { directive: None };
    server_session.directives.send(Ok(unknown)).await.unwrap();
    server_session.send_directive(welcome(1)).await;
    assert_eq!(expect_directive(&mut link).await, welcome(1));
}

#[tokio::test]
async fn agent_reconnects_after_a_message_that_it_cannot_decode() {
    let mut fake = FakeCoordinator::leader().await;
    let mut link = link(&endpoints([&fake.address]));
    expect_opened(&mut link).await;
    // The decoder reports these for a message that is too large, and for a damaged one.
    for error in [Status::out_of_range("large"), Status::internal("damaged")] {
        let server_session = fake.next_session().await;
        server_session.directives.send(Err(error)).await.unwrap();
        expect_lost(&mut link).await;
        expect_opened(&mut link).await;
    }
}

#[tokio::test]
async fn link_fails_when_coordinators_stay_unreachable() {
    let mut fake = FakeCoordinator::leader().await;
    let list = endpoints([&fake.address]);
    let mut link = Link::<AgentSide>::start(list, hello(), Duration::from_millis(200));
    expect_opened(&mut link).await;
    fake.kill();
    expect_lost(&mut link).await;
    let reason = expect_failed(&mut link).await;
    assert!(
        reason.starts_with("no coordinator could be reached at "),
        "{reason}"
    );
}

#[tokio::test]
async fn link_fails_when_every_session_is_closed_immediately() {
    let mut fake = FakeCoordinator::leader().await;
    let list = endpoints([&fake.address]);
    let mut link = Link::<AgentSide>::start(list, hello(), Duration::from_millis(200));
    let closer = tokio::spawn(async move {
        loop {
            drop(fake.next_session().await);
        }
    });
    loop {
        match next(&mut link).await {
            LinkEvent::Opened { .. } | LinkEvent::Lost { .. } => {}
            LinkEvent::Failed { .. } => break,
            LinkEvent::Directive(directive) => panic!("{directive:?}"),
        }
    }
    closer.abort();
}

#[tokio::test]
async fn close_flushes_queued_reports() {
    let mut fake = FakeCoordinator::leader().await;
    let list = endpoints([&fake.address]);
    let mut link = link(&list);
    let (_, reporter) = expect_opened(&mut link).await;
    let coordinator = tokio::spawn(async move {
        let mut server_session = fake.next_session().await;
        // More directives than the link's unread event queue holds.
        for term in 0..200 {
            let _ = server_session
                .directives
                .try_send(Ok(convoy_proto::v1::AgentDirective {
                    directive: Some(welcome(term)),
                }));
        }
        let mut last = None;
        while let Some(report) = server_session.next_non_heartbeat().await {
            last = Some(report);
        }
        (last, fake)
    });
    for number in 0..100 {
        let report = leaving(&number.to_string());
        reporter.send(report).await.unwrap();
    }
    timeout(DEADLINE, link.close()).await.unwrap();
    assert_eq!(coordinator.await.unwrap().0, Some(leaving("99")));
}

#[tokio::test]
async fn close_cancels_a_running_leader_search() {
    let mut fake = FakeCoordinator::start(Behavior::Hang, None).await;
    let list = endpoints([&fake.address]);
    let link = link(&list);
    timeout(DEADLINE, link.close()).await.unwrap();
    fake.kill();
}

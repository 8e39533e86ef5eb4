//! However an agent ends, its workers end with it.

use std::path::Path;

use convoy_process::Signal;
use convoy_proto::v1;
use convoy_proto::v1::agent_directive::Directive;
use tonic::Status;

use crate::coordinator::{Coordinator, Session};
use crate::processes::{Agent, WAIT, assignment, fake_worker, gone, parent_of_an_agent};

/// Starts two workers that wait, and returns their pids, by worker: either may be there first.
async fn two_workers(session: &mut Session) -> [u32; 2] {
    session
        .desire(vec![assignment(0, 1, WAIT), assignment(1, 2, WAIT)])
        .await;
    let mut started = [session.started().await, session.started().await];
    started.sort_by_key(|started| started.worker.as_ref().map(|worker| worker.worker_id));
    started.map(|started| started.pid)
}

/// An agent in its session, with two workers that wait.
async fn at_work() -> (Coordinator, Agent, Session, [u32; 2]) {
    let mut coordinator = Coordinator::start().await;
    let agent = Agent::start(&coordinator);
    let mut session = coordinator.session().await;
    let pids = two_workers(&mut session).await;
    (coordinator, agent, session, pids)
}

/// Expects the agent to leave for `reason`, its workers to end in order, and the session to be closed.
async fn expect_orderly_end(session: &mut Session, pids: [u32; 2], reason: &str) {
    assert_eq!(session.leaving().await, reason);
    expect_ends(session, pids).await;
}

async fn expect_ends(session: &mut Session, pids: [u32; 2]) {
    let mut ended = [session.exited().await, session.exited().await].map(|exited| {
        assert_eq!(exited.how, "killed by signal 15 (SIGTERM)");
        exited.pid
    });
    ended.sort_unstable();
    let mut pids = pids;
    pids.sort_unstable();
    assert_eq!(ended, pids);
    assert_eq!(session.report().await, None);
}

#[tokio::test]
async fn interrupt_ends_the_agent_in_order() {
    let (_coordinator, agent, mut session, pids) = at_work().await;
    agent.signal(Signal::INT);
    expect_orderly_end(&mut session, pids, "the agent received SIGINT").await;
    drop(session);
    assert!(agent.exit().await.success, "{}", agent.log());
}

#[tokio::test]
async fn agent_that_is_to_go_serves_its_workers_until_their_jobs_need_them_no_more() {
    let (mut coordinator, agent, mut session, pids) = at_work().await;
    agent.signal(Signal::TERM);
    assert_eq!(session.leaving().await, "the agent received SIGTERM");
    session.desire(vec![assignment(1, 2, WAIT)]).await;
    assert_eq!(session.exited().await.pid, pids[0]);
    // Another leader hears it too, and of the worker that is left.
    drop(session);
    let mut session = coordinator.session().await;
    assert_eq!(session.leaving().await, "the agent received SIGTERM");
    assert_eq!(session.started().await.pid, pids[1]);
    session.exited().await;
    session.desire(Vec::new()).await;
    assert_eq!(session.exited().await.pid, pids[1]);
    assert_eq!(session.report().await, None);
    drop(session);
    assert!(agent.exit().await.success, "{}", agent.log());
}

#[tokio::test]
async fn second_signal_ends_the_workers_of_an_agent_that_is_to_go() {
    let (_coordinator, agent, mut session, pids) = at_work().await;
    agent.signal(Signal::TERM);
    assert_eq!(session.leaving().await, "the agent received SIGTERM");
    agent.signal(Signal::TERM);
    expect_ends(&mut session, pids).await;
    drop(session);
    assert!(agent.exit().await.success, "{}", agent.log());
}

#[tokio::test]
async fn agent_that_is_to_go_does_not_wait_for_coordinators_that_are_gone() {
    let (coordinator, agent, mut session, pids) = at_work().await;
    agent.signal(Signal::TERM);
    assert_eq!(session.leaving().await, "the agent received SIGTERM");
    drop(session);
    coordinator.vanish();
    assert!(agent.exit().await.success, "{}", agent.log());
    assert!(
        agent.log().contains("did not go on without this node"),
        "{}",
        agent.log()
    );
    for pid in pids {
        gone(pid).await;
    }
}

#[tokio::test]
async fn coordinator_can_send_the_agent_away() {
    let (_coordinator, agent, mut session, pids) = at_work().await;
    session
        .say(Directive::Shutdown(v1::Shutdown {
            reason: "the job has ended".to_owned(),
        }))
        .await;
    expect_orderly_end(&mut session, pids, "the job has ended").await;
    drop(session);
    assert!(agent.exit().await.success, "{}", agent.log());
}

#[tokio::test]
async fn killed_agent_takes_its_workers_along() {
    let (_coordinator, agent, _session, pids) = at_work().await;
    agent.signal(Signal::KILL);
    for pid in pids {
        gone(pid).await;
    }
}

#[tokio::test]
async fn agent_whose_parent_is_killed_ends_in_order() {
    let mut coordinator = Coordinator::start().await;
    let folder = tempfile::tempdir().unwrap();
    let parent = parent_of_an_agent(&coordinator, folder.path());
    let mut session = coordinator.session().await;
    let pids = two_workers(&mut session).await;
    parent.signal(Signal::KILL).unwrap();
    expect_orderly_end(&mut session, pids, "the agent received SIGTERM").await;
}

#[tokio::test]
async fn agent_leaves_when_the_coordinator_is_gone_for_good() {
    let mut coordinator = Coordinator::start().await;
    let worker = fake_worker();
    let patience = [
        "--coordinator-timeout-ms",
        "200",
        "--worker-binary",
        worker.to_str().unwrap(),
    ];
    let agent = Agent::start_with(&coordinator, &patience);
    let mut session = coordinator.session().await;
    let pids = two_workers(&mut session).await;
    drop(session);
    let url = coordinator.url.clone();
    coordinator.vanish();
    assert_eq!(agent.exit().await.message, "exit code 1");
    assert!(
        agent
            .log()
            .contains(&format!("no coordinator could be reached at {url}")),
        "{}",
        agent.log()
    );
    for pid in pids {
        gone(pid).await;
    }
}

#[tokio::test]
async fn refused_agent_says_why_and_ends() {
    let coordinator = Coordinator::start().await;
    coordinator.refuse_all(Status::failed_precondition(
        "protocol version 2 is spoken here, not 1",
    ));
    let agent = Agent::start(&coordinator);
    assert_eq!(agent.exit().await.message, "exit code 1");
    assert!(
        agent
            .log()
            .contains("protocol version 2 is spoken here, not 1"),
        "{}",
        agent.log()
    );
}

#[tokio::test]
async fn work_folder_that_can_not_be_made_is_named() {
    let coordinator = Coordinator::start().await;
    let folder = tempfile::tempdir().unwrap();
    let agent = Agent::start_in(folder, Path::new("/proc/convoy"), &coordinator, &[]);
    assert_eq!(agent.exit().await.message, "exit code 1");
    assert!(agent.log().contains("/proc/convoy"), "{}", agent.log());
}

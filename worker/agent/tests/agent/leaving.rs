//! Tests of agent shutdown: however an agent exits, its workers exit too.

use std::path::Path;

use convoy_process::Signal;
use convoy_proto::v1;
use convoy_proto::v1::agent_directive::Directive;
use tonic::Status;

use crate::coordinator::{Coordinator, Session};
use crate::processes::{Agent, WAIT, assignment, fake_worker, spawn_agent_parent, wait_for_exit};

/// Starts two idle workers. Returns their pids sorted by worker id, since either may start first.
async fn two_workers(session: &mut Session) -> [u32; 2] {
    session
        .set_workers(vec![assignment(0, 1, WAIT), assignment(1, 2, WAIT)])
        .await;
    let mut started = [session.started().await, session.started().await];
    started.sort_by_key(|started| started.worker.as_ref().map(|worker| worker.worker_id));
    started.map(|started| started.pid)
}

/// A connected agent with two idle workers.
async fn running_agent() -> (Coordinator, Agent, Session, [u32; 2]) {
    let mut coordinator = Coordinator::start().await;
    let agent = Agent::start(&coordinator);
    let mut session = coordinator.session().await;
    let pids = two_workers(&mut session).await;
    (coordinator, agent, session, pids)
}

/// Expects the agent to leave for `reason`, terminate its workers and close the session.
async fn expect_graceful_shutdown(session: &mut Session, pids: [u32; 2], reason: &str) {
    assert_eq!(session.leaving().await, reason);
    expect_worker_exits(session, pids).await;
}

async fn expect_worker_exits(session: &mut Session, pids: [u32; 2]) {
    let mut exited_pids = [session.exited().await, session.exited().await].map(|exited| {
        assert_eq!(exited.how, "killed by signal 15 (SIGTERM)");
        exited.pid
    });
    exited_pids.sort_unstable();
    let mut pids = pids;
    pids.sort_unstable();
    assert_eq!(exited_pids, pids);
    assert_eq!(session.report().await, None);
}

#[tokio::test]
async fn sigint_shuts_the_agent_down_gracefully() {
    let (_coordinator, agent, mut session, pids) = running_agent().await;
    agent.signal(Signal::INT);
    expect_graceful_shutdown(&mut session, pids, "the agent received SIGINT").await;
    drop(session);
    assert!(agent.exit().await.success, "{}", agent.log());
}

#[tokio::test]
async fn draining_agent_keeps_workers_until_they_are_unassigned() {
    let (mut coordinator, agent, mut session, pids) = running_agent().await;
    agent.signal(Signal::TERM);
    assert_eq!(session.leaving().await, "the agent received SIGTERM");
    session.set_workers(vec![assignment(1, 2, WAIT)]).await;
    assert_eq!(session.exited().await.pid, pids[0]);
    // A new leader also learns of the drain and of the remaining worker.
    drop(session);
    let mut session = coordinator.session().await;
    assert_eq!(session.leaving().await, "the agent received SIGTERM");
    assert_eq!(session.started().await.pid, pids[1]);
    session.exited().await;
    session.set_workers(Vec::new()).await;
    assert_eq!(session.exited().await.pid, pids[1]);
    assert_eq!(session.report().await, None);
    drop(session);
    assert!(agent.exit().await.success, "{}", agent.log());
}

#[tokio::test]
async fn second_signal_stops_the_workers_of_a_draining_agent() {
    let (_coordinator, agent, mut session, pids) = running_agent().await;
    agent.signal(Signal::TERM);
    assert_eq!(session.leaving().await, "the agent received SIGTERM");
    agent.signal(Signal::TERM);
    expect_worker_exits(&mut session, pids).await;
    drop(session);
    assert!(agent.exit().await.success, "{}", agent.log());
}

#[tokio::test]
async fn draining_agent_does_not_wait_for_unreachable_coordinators() {
    let (coordinator, agent, mut session, pids) = running_agent().await;
    agent.signal(Signal::TERM);
    assert_eq!(session.leaving().await, "the agent received SIGTERM");
    drop(session);
    coordinator.shut_down();
    assert!(agent.exit().await.success, "{}", agent.log());
    assert!(
        agent.log().contains("did not move off this node"),
        "{}",
        agent.log()
    );
    for pid in pids {
        wait_for_exit(pid).await;
    }
}

#[tokio::test]
async fn coordinator_can_shut_the_agent_down() {
    let (_coordinator, agent, mut session, pids) = running_agent().await;
    session
        .send(Directive::Shutdown(v1::Shutdown {
            reason: "the job has ended".to_owned(),
        }))
        .await;
    expect_graceful_shutdown(&mut session, pids, "the job has ended").await;
    drop(session);
    assert!(agent.exit().await.success, "{}", agent.log());
}

#[tokio::test]
async fn workers_die_when_their_agent_is_killed() {
    let (_coordinator, agent, _session, pids) = running_agent().await;
    agent.signal(Signal::KILL);
    for pid in pids {
        wait_for_exit(pid).await;
    }
}

#[tokio::test]
async fn agent_shuts_down_gracefully_when_its_parent_is_killed() {
    let mut coordinator = Coordinator::start().await;
    let folder = tempfile::tempdir().unwrap();
    let parent = spawn_agent_parent(&coordinator, folder.path());
    let mut session = coordinator.session().await;
    let pids = two_workers(&mut session).await;
    parent.signal(Signal::KILL).unwrap();
    expect_graceful_shutdown(&mut session, pids, "the agent received SIGTERM").await;
}

#[tokio::test]
async fn agent_leaves_when_the_coordinator_is_gone_for_good() {
    let mut coordinator = Coordinator::start().await;
    let worker = fake_worker();
    let args = [
        "--coordinator-timeout-ms",
        "200",
        "--worker-binary",
        worker.to_str().unwrap(),
    ];
    let agent = Agent::start_with(&coordinator, &args);
    let mut session = coordinator.session().await;
    let pids = two_workers(&mut session).await;
    drop(session);
    let url = coordinator.url.clone();
    coordinator.shut_down();
    assert_eq!(agent.exit().await.message, "exit code 1");
    assert!(
        agent
            .log()
            .contains(&format!("no coordinator could be reached at {url}")),
        "{}",
        agent.log()
    );
    for pid in pids {
        wait_for_exit(pid).await;
    }
}

#[tokio::test]
async fn rejected_agent_logs_the_reason_and_exits() {
    let coordinator = Coordinator::start().await;
    coordinator.reject_all(Status::failed_precondition("the node has too many slots"));
    let agent = Agent::start(&coordinator);
    assert_eq!(agent.exit().await.message, "exit code 1");
    assert!(
        agent.log().contains("the node has too many slots"),
        "{}",
        agent.log()
    );
}

#[tokio::test]
async fn error_names_a_work_folder_that_cannot_be_created() {
    let coordinator = Coordinator::start().await;
    let folder = tempfile::tempdir().unwrap();
    let agent = Agent::start_in(folder, Path::new("/proc/convoy"), &coordinator, &[]);
    assert_eq!(agent.exit().await.message, "exit code 1");
    assert!(agent.log().contains("/proc/convoy"), "{}", agent.log());
}

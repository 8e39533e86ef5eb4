//! Tests of fault injection by the agent, which requires `--allow-chaos`.

use std::fs;
use std::path::Path;

use convoy_proto::v1;
use convoy_proto::v1::disturbed::Outcome;
use convoy_proto::v1::links::Condition;
use convoy_proto::v1::node_fault::Fault;

use crate::coordinator::{Coordinator, Session};
use crate::processes::{Agent, WAIT, assignment, eventually, fake_worker, wait_for_exit, worker};

/// Far longer than any test takes.
const LONG_MS: u64 = 3_600_000;

/// More than other processes write during the test.
const FILL_BYTES: u64 = 64 << 20;

/// Free space, computed as the agent does.
fn free_bytes(folder: &Path) -> u64 {
    let disk = rustix::fs::statvfs(folder).unwrap();
    let is_root = rustix::process::geteuid().is_root();
    disk.f_frsize * if is_root { disk.f_bfree } else { disk.f_bavail }
}

async fn start(coordinator: &mut Coordinator) -> (Agent, Session) {
    let worker = fake_worker();
    let flags = ["--allow-chaos", "--worker-binary", worker.to_str().unwrap()];
    let agent = Agent::start_with(coordinator, &flags);
    let session = coordinator.session().await;
    (agent, session)
}

async fn inject(session: &mut Session, fault: Fault) -> String {
    match session.inject_fault(fault, 0).await {
        Outcome::Done(message) => message,
        Outcome::Failure(reason) => panic!("{reason}"),
    }
}

async fn inject_error(session: &mut Session, fault: Fault) -> String {
    match session.inject_fault(fault, 0).await {
        Outcome::Done(message) => panic!("{message}"),
        Outcome::Failure(reason) => reason,
    }
}

fn is_suspended(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    stat.rsplit(')').next().unwrap().starts_with(" T")
}

#[tokio::test]
async fn agent_without_allow_chaos_rejects_faults_and_has_no_relay() {
    let mut coordinator = Coordinator::start().await;
    let agent = Agent::start(&coordinator);
    let mut session = coordinator.session().await;
    session.set_workers(vec![assignment(0, 1, "exit 0")]).await;
    let started = session.started().await;
    session.exited().await;
    let log = fs::read_to_string(started.log_path).unwrap();
    assert!(!log.contains("--relay"), "{log}");
    let reason = inject_error(&mut session, Fault::KillAgent(v1::KillAgent {})).await;
    assert!(reason.contains("start it with --allow-chaos"), "{reason}");
    assert!(agent.child.exit().is_none());
}

#[tokio::test]
async fn worker_is_killed_when_it_runs() {
    let mut coordinator = Coordinator::start().await;
    let (_agent, mut session) = start(&mut coordinator).await;
    session.set_workers(vec![assignment(0, 1, WAIT)]).await;
    let pid = session.started().await.pid;
    let message = inject(&mut session, Fault::KillWorker(worker(0, 1))).await;
    assert!(message.ends_with(&format!("process {pid}")), "{message}");
    let exited = session.exited().await;
    assert!(exited.how.contains("SIGKILL"), "{}", exited.how);
    let reason = inject_error(&mut session, Fault::KillWorker(worker(0, 1))).await;
    assert!(reason.ends_with("is not running on this node"), "{reason}");
}

#[tokio::test]
async fn fault_requests_with_the_same_key_are_idempotent() {
    let mut coordinator = Coordinator::start().await;
    let (_agent, mut session) = start(&mut coordinator).await;
    session.set_workers(vec![assignment(0, 1, WAIT)]).await;
    session.started().await;
    let kill = || Fault::KillWorker(worker(0, 1));
    let first = session.inject_fault(kill(), 5).await;
    assert!(matches!(first, Outcome::Done(_)), "{first:?}");
    session.exited().await;
    assert_eq!(session.inject_fault(kill(), 5).await, first);
    let other = session.inject_fault(kill(), 6).await;
    assert!(matches!(other, Outcome::Failure(_)), "{other:?}");
}

/// Returns the worker's process id, once the worker has asked to be killed with its agent.
async fn start_waiting_worker(session: &mut Session) -> u32 {
    session.set_workers(vec![assignment(0, 1, WAIT)]).await;
    let started = session.started().await;
    let log = || fs::read_to_string(&started.log_path).unwrap();
    eventually("the worker waits", || log().contains("waiting")).await;
    started.pid
}

#[tokio::test]
async fn paused_worker_resumes_when_faults_end_and_dies_with_its_agent() {
    let mut coordinator = Coordinator::start().await;
    let (_agent, mut session) = start(&mut coordinator).await;
    let pid = start_waiting_worker(&mut session).await;
    let pause = |for_ms| {
        Fault::PauseWorker(v1::PauseWorker {
            worker: Some(worker(0, 1)),
            for_ms,
        })
    };
    inject(&mut session, pause(LONG_MS)).await;
    eventually("it stands still", || is_suspended(pid)).await;
    inject(&mut session, Fault::Mend(v1::Mend {})).await;
    eventually("it goes on", || !is_suspended(pid)).await;
    inject(&mut session, pause(1)).await;
    eventually("it goes on by itself", || !is_suspended(pid)).await;

    inject(&mut session, pause(LONG_MS)).await;
    inject(&mut session, Fault::KillAgent(v1::KillAgent {})).await;
    wait_for_exit(pid).await;
}

#[tokio::test]
async fn agent_is_killed_after_it_has_answered() {
    let mut coordinator = Coordinator::start().await;
    let (agent, mut session) = start(&mut coordinator).await;
    let message = inject(&mut session, Fault::KillAgent(v1::KillAgent {})).await;
    let pid = agent.child.pid();
    assert_eq!(message, format!("killed the agent, process {pid}"));
    let exit = agent.exit().await;
    assert!(exit.message.contains("SIGKILL"), "{}", exit.message);
}

#[tokio::test]
async fn agent_that_is_cut_off_from_its_coordinators_comes_back() {
    let mut coordinator = Coordinator::start().await;
    let (_agent, mut session) = start(&mut coordinator).await;
    let cut = v1::Links {
        peers: v1::LinkPeers::Coordinators.into(),
        for_ms: 5_000,
        condition: Some(Condition::Cut(v1::Cut {})),
    };
    let message = inject(&mut session, Fault::Links(cut)).await;
    assert_eq!(message, "the node was cut off from coordinators for 5s");
    // The agent notices the silence and reconnects as soon as it can.
    let mut next = coordinator.session().await;
    assert_eq!(next.hello.incarnation, session.hello.incarnation);
    inject(&mut next, Fault::Mend(v1::Mend {})).await;
}

#[tokio::test]
async fn disk_of_a_jobs_checkpoints_is_filled_and_free_again() {
    let mut coordinator = Coordinator::start().await;
    let (agent, mut session) = start(&mut coordinator).await;
    let mut assigned = assignment(0, 1, "exit 0");
    assigned.spec_json = assigned.spec_json.replace("\"/data/", "\"data/");
    session.set_workers(vec![assigned]).await;
    session.started().await;
    session.exited().await;
    let checkpoints = agent.folder.path().join("work/data/checkpoints");
    fs::create_dir_all(&checkpoints).unwrap();
    let fill = |leave_bytes| {
        Fault::FillDisk(v1::FillDisk {
            job_id: "toy-1".to_owned(),
            for_ms: LONG_MS,
            leave_bytes,
        })
    };
    let reason = inject_error(&mut session, fill(u64::MAX)).await;
    assert!(reason.starts_with("nothing to fill"), "{reason}");
    // The test itself uses this disk, so fill only a little of it.
    let message = inject(&mut session, fill(free_bytes(&checkpoints) - FILL_BYTES)).await;
    let expected = format!("bytes on the disk of {}", checkpoints.display());
    assert!(message.contains(&expected), "{message}");
    let has_filler_open = || {
        let files = fs::read_dir(format!("/proc/{}/fd", agent.child.pid())).unwrap();
        let mut targets = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
        targets.any(|target| target.starts_with(&checkpoints))
    };
    assert!(has_filler_open());
    inject(&mut session, Fault::Mend(v1::Mend {})).await;
    assert!(!has_filler_open());
    let damage = v1::DamageCheckpoint {
        job_id: "toy-1".to_owned(),
        step: 0,
    };
    let reason = inject_error(&mut session, Fault::DamageCheckpoint(damage)).await;
    assert!(
        reason.starts_with("job toy-1 has no checkpoint in"),
        "{reason}"
    );
}

#[tokio::test]
async fn throttled_node_suspends_a_later_worker_until_the_fault_is_cleared() {
    let mut coordinator = Coordinator::start().await;
    let (_agent, mut session) = start(&mut coordinator).await;
    let throttle = v1::Throttle {
        worker: None,
        for_ms: LONG_MS,
        percent: 50,
    };
    inject(&mut session, Fault::Throttle(throttle)).await;
    session.set_workers(vec![assignment(0, 1, WAIT)]).await;
    let pid = session.started().await.pid;
    eventually("a suspension", || is_suspended(pid)).await;
    eventually("its end", || !is_suspended(pid)).await;
    inject(&mut session, Fault::Mend(v1::Mend {})).await;
    assert!(!is_suspended(pid));
}

#[tokio::test]
async fn throttled_worker_dies_with_its_agent() {
    let mut coordinator = Coordinator::start().await;
    let (_agent, mut session) = start(&mut coordinator).await;
    let pid = start_waiting_worker(&mut session).await;
    let throttle = v1::Throttle {
        worker: Some(worker(0, 1)),
        for_ms: LONG_MS,
        percent: 95,
    };
    inject(&mut session, Fault::Throttle(throttle)).await;
    eventually("a suspension", || is_suspended(pid)).await;
    inject(&mut session, Fault::KillAgent(v1::KillAgent {})).await;
    wait_for_exit(pid).await;
}

//! Faults that an agent causes when it is told to, if it may.

use std::fs;
use std::path::Path;

use convoy_proto::v1;
use convoy_proto::v1::disturbed::Outcome;
use convoy_proto::v1::links::Condition;
use convoy_proto::v1::node_fault::Fault;

use crate::coordinator::{Coordinator, Session};
use crate::processes::{Agent, WAIT, assignment, eventually, fake_worker, gone, worker};

/// Far longer than any test takes.
const LONG_MS: u64 = 3_600_000;

/// Enough for what others write meanwhile.
const TAKEN_BYTES: u64 = 64 << 20;

/// As the agent counts them.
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

async fn done(session: &mut Session, fault: Fault) -> String {
    match session.disturb(fault, 0).await {
        Outcome::Done(done) => done,
        Outcome::Failure(why) => panic!("{why}"),
    }
}

async fn refused(session: &mut Session, fault: Fault) -> String {
    match session.disturb(fault, 0).await {
        Outcome::Done(done) => panic!("{done}"),
        Outcome::Failure(why) => why,
    }
}

fn stands_still(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    stat.rsplit(')').next().unwrap().starts_with(" T")
}

#[tokio::test]
async fn agent_that_does_not_allow_chaos_says_what_to_change_and_has_no_relay() {
    let mut coordinator = Coordinator::start().await;
    let agent = Agent::start(&coordinator);
    let mut session = coordinator.session().await;
    session.desire(vec![assignment(0, 1, "exit 0")]).await;
    let started = session.started().await;
    session.exited().await;
    let words = fs::read_to_string(started.log_path).unwrap();
    assert!(!words.contains("--relay"), "{words}");
    let why = refused(&mut session, Fault::KillAgent(v1::KillAgent {})).await;
    assert!(why.contains("start it with --allow-chaos"), "{why}");
    assert!(agent.child.exit().is_none());
}

#[tokio::test]
async fn worker_is_killed_when_it_runs() {
    let mut coordinator = Coordinator::start().await;
    let (_agent, mut session) = start(&mut coordinator).await;
    session.desire(vec![assignment(0, 1, WAIT)]).await;
    let pid = session.started().await.pid;
    let said = done(&mut session, Fault::KillWorker(worker(0, 1))).await;
    assert!(said.ends_with(&format!("process {pid}")), "{said}");
    let exited = session.exited().await;
    assert!(exited.how.contains("SIGKILL"), "{}", exited.how);
    let why = refused(&mut session, Fault::KillWorker(worker(0, 1))).await;
    assert!(why.ends_with("does not run on this node"), "{why}");
}

#[tokio::test]
async fn fault_that_is_asked_for_again_is_not_caused_again() {
    let mut coordinator = Coordinator::start().await;
    let (_agent, mut session) = start(&mut coordinator).await;
    session.desire(vec![assignment(0, 1, WAIT)]).await;
    session.started().await;
    let kill = || Fault::KillWorker(worker(0, 1));
    let first = session.disturb(kill(), 5).await;
    assert!(matches!(first, Outcome::Done(_)), "{first:?}");
    session.exited().await;
    assert_eq!(session.disturb(kill(), 5).await, first);
    let other = session.disturb(kill(), 6).await;
    assert!(matches!(other, Outcome::Failure(_)), "{other:?}");
}

#[tokio::test]
async fn worker_stands_still_until_all_is_mended_or_its_agent_is_gone() {
    let mut coordinator = Coordinator::start().await;
    let (_agent, mut session) = start(&mut coordinator).await;
    session.desire(vec![assignment(0, 1, WAIT)]).await;
    let pid = session.started().await.pid;
    let pause = |for_ms| {
        Fault::PauseWorker(v1::PauseWorker {
            worker: Some(worker(0, 1)),
            for_ms,
        })
    };
    done(&mut session, pause(LONG_MS)).await;
    eventually("it stands still", || stands_still(pid)).await;
    done(&mut session, Fault::Mend(v1::Mend {})).await;
    eventually("it goes on", || !stands_still(pid)).await;
    done(&mut session, pause(1)).await;
    eventually("it goes on by itself", || !stands_still(pid)).await;

    done(&mut session, pause(LONG_MS)).await;
    done(&mut session, Fault::KillAgent(v1::KillAgent {})).await;
    gone(pid).await;
}

#[tokio::test]
async fn agent_is_killed_after_it_has_answered() {
    let mut coordinator = Coordinator::start().await;
    let (agent, mut session) = start(&mut coordinator).await;
    let said = done(&mut session, Fault::KillAgent(v1::KillAgent {})).await;
    let pid = agent.child.pid();
    assert_eq!(said, format!("killed the agent, process {pid}"));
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
    let said = done(&mut session, Fault::Links(cut)).await;
    assert_eq!(said, "cut the node off from coordinators for 5s");
    // It notices that nobody answers, and opens another session as soon as it can.
    let mut next = coordinator.session().await;
    assert_eq!(next.hello.incarnation, session.hello.incarnation);
    done(&mut next, Fault::Mend(v1::Mend {})).await;
}

#[tokio::test]
async fn disk_of_a_jobs_checkpoints_is_filled_and_free_again() {
    let mut coordinator = Coordinator::start().await;
    let (agent, mut session) = start(&mut coordinator).await;
    let mut assigned = assignment(0, 1, "exit 0");
    assigned.spec_json = assigned.spec_json.replace("\"/data/", "\"data/");
    session.desire(vec![assigned]).await;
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
    let why = refused(&mut session, fill(u64::MAX)).await;
    assert!(why.starts_with("no more than"), "{why}");
    // The disk is the test's own, too: little of it is taken.
    let said = done(&mut session, fill(free_bytes(&checkpoints) - TAKEN_BYTES)).await;
    let words = format!("bytes on the disk of {}", checkpoints.display());
    assert!(said.contains(&words), "{said}");
    let holds = || {
        let files = fs::read_dir(format!("/proc/{}/fd", agent.child.pid())).unwrap();
        let mut targets = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
        targets.any(|target| target.starts_with(&checkpoints))
    };
    assert!(holds());
    done(&mut session, Fault::Mend(v1::Mend {})).await;
    assert!(!holds());
    let damage = v1::DamageCheckpoint {
        job_id: "toy-1".to_owned(),
        step: 0,
    };
    let why = refused(&mut session, Fault::DamageCheckpoint(damage)).await;
    assert!(why.starts_with("job toy-1 has no checkpoint in"), "{why}");
}

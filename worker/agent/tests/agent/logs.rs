//! Tests of reading worker logs through the agent, and of resolving relative paths in specs.

use std::fs;

use convoy_common::spec::JobSpec;
use convoy_proto::v1;
use convoy_proto::v1::log_read::Outcome;
use convoy_proto::v1::read_log_request::From;

use crate::coordinator::Coordinator;
use crate::processes::{Agent, assignment, worker};

fn log_request(worker: v1::WorkerRef, from: From) -> v1::ReadLogRequest {
    v1::ReadLogRequest {
        worker: Some(worker),
        from: Some(from),
        of_packages: false,
    }
}

fn text(outcome: Outcome) -> String {
    match outcome {
        Outcome::Part(part) => String::from_utf8(part.bytes).unwrap(),
        Outcome::Failure(reason) => panic!("{reason}"),
    }
}

fn failure(outcome: Outcome) -> String {
    match outcome {
        Outcome::Part(part) => panic!("{part:?}"),
        Outcome::Failure(reason) => reason,
    }
}

#[tokio::test]
async fn log_is_readable_after_worker_exit_and_agent_restart() {
    let mut coordinator = Coordinator::start().await;
    let agent = Agent::start(&coordinator);
    let mut session = coordinator.session().await;
    session
        .set_workers(vec![assignment(0, 1, "echo one; echo two")])
        .await;
    session.started().await;
    session.exited().await;
    let last = log_request(worker(0, 1), From::LastLines(2));
    assert_eq!(text(session.read_log(last.clone()).await), "one\ntwo\n");
    let past_end = log_request(worker(0, 1), From::Offset(1 << 40));
    assert_eq!(text(session.read_log(past_end).await), "");
    session.set_workers(vec![]).await;

    let folder = agent.folder.path().join("work");
    let moved = tempfile::tempdir().unwrap();
    fs::rename(&folder, moved.path().join("work")).unwrap();
    drop((session, agent));
    let work = moved.path().join("work");
    let _agent = Agent::start_in(tempfile::tempdir().unwrap(), &work, &coordinator, &[]);
    let mut session = coordinator.session().await;
    assert_eq!(text(session.read_log(last).await), "one\ntwo\n");
}

#[tokio::test]
async fn only_logs_of_workers_can_be_read() {
    let mut coordinator = Coordinator::start().await;
    let agent = Agent::start(&coordinator);
    let mut session = coordinator.session().await;
    let never_started = log_request(worker(0, 1), From::Offset(0));
    let reason = failure(session.read_log(never_started).await);
    let folder = agent.folder.path().join("work/toy-1/logs");
    assert!(reason.contains(folder.to_str().unwrap()), "{reason}");
    let outside = v1::WorkerRef {
        job_id: "../../secrets".to_owned(),
        ..worker(0, 1)
    };
    let reason = failure(
        session
            .read_log(log_request(outside, From::Offset(0)))
            .await,
    );
    assert!(
        reason.contains("job id \"../../secrets\" must be"),
        "{reason}"
    );
}

#[tokio::test]
async fn relative_paths_of_a_spec_start_from_the_work_folder() {
    let mut coordinator = Coordinator::start().await;
    let agent = Agent::start(&coordinator);
    let mut session = coordinator.session().await;
    let mut assigned = assignment(0, 1, "exit 0");
    assigned.spec_json = assigned.spec_json.replace("\"/data/", "\"data/");
    session.set_workers(vec![assigned]).await;
    session.started().await;
    session.exited().await;
    let work = agent.folder.path().join("work");
    let written = fs::read_to_string(work.join("toy-1/spec.json")).unwrap();
    let spec = JobSpec::from_json(&written).unwrap();
    assert_eq!(spec.checkpoints.folder, work.join("data/checkpoints"));
    let images = format!("\"{}\"", work.join("data/a").display());
    assert!(written.contains(&images), "{images} is not in {written}");
}

//! Tests of jobs with a Python script, with the fake worker as their Python.

use std::fs;
use std::path::Path;

use convoy_common::spec::JobSpec;
use convoy_proto::v1;

use crate::coordinator::Coordinator;
use crate::processes::{Agent, assignment, fake_worker};

/// Writes a script into the agent's folder, and returns a worker of it.
fn script_worker(agent: &Agent) -> v1::Assignment {
    let folder = agent.folder.path().join("project");
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("train.py"), "pinned").unwrap();
    let spec = serde_json::json!({
        "name": "toy",
        "python": {"script": folder.join("train.py")},
        "training": {"epochs": 1, "global_batch": 64},
        "checkpoints": {"folder": "checkpoints"},
        "env": {"WORK": "echo seed $PYTHONHASHSEED, $(cat train.py); echo edited > train.py"},
    });
    v1::Assignment {
        spec_json: spec.to_string(),
        ..assignment(0, 1, "")
    }
}

#[tokio::test]
async fn script_runs_from_a_copy_in_its_original_folder() {
    let mut coordinator = Coordinator::start().await;
    let agent = Agent::with_extension(&coordinator, &fake_worker());
    let mut session = coordinator.session().await;
    session.set_workers(vec![script_worker(&agent)]).await;
    session.started().await;
    let exited = session.exited().await;
    assert_eq!(exited.last_lines.last().unwrap(), "seed 0, pinned");
    let json = fs::read_to_string(agent.folder.path().join("work/toy-1/spec.json")).unwrap();
    let script = JobSpec::from_json(&json).unwrap().python.unwrap().script;
    assert_eq!(fs::read_to_string(script).unwrap(), "pinned");
}

#[tokio::test]
async fn missing_python_is_named_with_the_cure() {
    let mut coordinator = Coordinator::start().await;
    let agent = Agent::with_extension(&coordinator, Path::new("/nowhere/python"));
    let mut session = coordinator.session().await;
    session.set_workers(vec![script_worker(&agent)]).await;
    let how = session.exited().await.how;
    assert!(
        how.contains("/nowhere/python") && how.contains("`python` in the configuration"),
        "{how}"
    );
}

#[tokio::test]
async fn script_of_a_member_is_refused_without_a_sandbox() {
    let mut coordinator = Coordinator::start().await;
    let agent = Agent::with_extension(&coordinator, &fake_worker());
    let mut session = coordinator.session().await;
    let mut worker = script_worker(&agent);
    worker.is_confined = true;
    session.set_workers(vec![worker]).await;
    let how = session.exited().await.how;
    assert!(
        how.contains("needs a sandbox, and this node has none"),
        "{how}"
    );
}

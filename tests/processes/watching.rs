//! Tests `convoy events` and `convoy fetch` against a cluster that loses leaders and disks.

use std::fs;
use std::path::Path;

use convoy_checkpoint::{Overwrite, export};
use convoy_proto::v1;
use harness::{Run, TestFolder, convoy, signal};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::job_fixture::{JobShape, TrainingJob, complete_copies};

/// Starts `convoy` in `folder`, pointed at the cluster.
pub(crate) fn start(cluster: &Cluster, folder: &Path, arguments: &[&str]) -> Run {
    let mut command = convoy();
    command
        .args(arguments)
        .current_dir(folder)
        .env("CONVOY_COORDINATORS", cluster.coordinators.endpoints());
    Run::start(command, folder)
}

/// Runs `convoy` to completion, asserts success and returns its output.
pub(crate) fn run_convoy(cluster: &Cluster, folder: &Path, arguments: &[&str]) -> String {
    let result = start(cluster, folder, arguments).wait();
    assert_eq!(result.code, Some(0), "{}", result.text);
    result.text
}

fn parse_events(text: &str) -> Vec<Value> {
    let lines = text.lines();
    lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[test]
fn event_stream_survives_leader_kills_without_gaps_or_duplicates() {
    let mut cluster = Cluster::start();
    let (watcher_folder, folder) = (TestFolder::new(), TestFolder::new());
    cluster.submit("first");
    let follow = ["events", "-f", "-o", "json", "--since-event", "0"];
    let mut watcher = start(&cluster, watcher_folder.path(), &follow);
    watcher.wait_for_line("{\"number\":");
    for name in ["second", "third"] {
        let leader = cluster.leader();
        cluster.coordinators.kill(&[leader]);
        cluster.submit(name);
        cluster.coordinators.restart(leader);
    }
    cluster.wait_until_caught_up();
    let all = ["events", "-o", "json", "--since-event", "0"];
    let all = parse_events(&run_convoy(&cluster, folder.path(), &all));
    let last = all.last().unwrap()["number"].as_u64().unwrap();
    watcher.wait_for_line(&format!("{{\"number\":{last},"));
    signal(watcher.pid(), "TERM");
    let streamed_events = parse_events(&watcher.wait().text);
    assert_eq!(streamed_events[..all.len()], all);
    let numbers = all.iter().map(|event| event["number"].as_u64().unwrap());
    assert!(numbers.eq(1..=last));
    let submitted = all.iter().filter(|event| event["kind"] == "job-submitted");
    let jobs: Vec<&str> = submitted
        .map(|event| event["job"].as_str().unwrap())
        .collect();
    assert_eq!(jobs, ["first-1", "second-2", "third-3"]);
}

#[test]
fn model_is_fetched_from_whichever_node_still_has_it() {
    let training = TrainingJob::start_on_separate_nodes(JobShape::new(2, 4));
    // A job that trains on would prune the checkpoint.
    training.run_cli(&["pause", "tiny-1"]);
    let checkpoint = training.wait_until("two complete copies", |view| {
        let newest = view.checkpoints.last()?;
        let is_paused = view.state() == v1::JobState::Paused;
        (is_paused && complete_copies(newest) == 2).then(|| newest.clone())
    });
    let folders: Vec<&Path> = checkpoint
        .holders
        .iter()
        .map(|holder| Path::new(&holder.folder))
        .collect();
    let output_folder = TestFolder::new();
    let expected = output_folder.path().join("expected");
    export(folders[0], &expected, Overwrite::Refuse).unwrap();
    let step = checkpoint.step.to_string();
    let fetch = |out: &str| {
        let arguments = ["fetch", &checkpoint.job_id, "--step", &step, "--out", out];
        let output = run_convoy(&training.cluster, output_folder.path(), &arguments);
        assert!(output.starts_with(out), "{output}");
        fs::read(output_folder.path().join(out)).unwrap()
    };
    let expected = fs::read(&expected).unwrap();
    assert!(fetch("both.safetensors") == expected);
    fs::remove_dir_all(folders[0]).unwrap();
    assert!(fetch("one.safetensors") == expected);
}

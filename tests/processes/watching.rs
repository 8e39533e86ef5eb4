//! What people see and fetch from a cluster by `convoy`, also while it loses leaders and disks.

use std::fs;
use std::path::Path;

use convoy_checkpoint::{Overwrite, export};
use convoy_proto::v1;
use harness::{Run, convoy, signal};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::disturbed_job::{Shape, Training};

/// Runs `convoy` in front of a cluster, in a folder of its own.
fn start(cluster: &Cluster, folder: &Path, arguments: &[&str]) -> Run {
    let mut command = convoy();
    command
        .args(arguments)
        .current_dir(folder)
        .env("CONVOY_COORDINATORS", cluster.coordinators.endpoints());
    Run::start(command, folder)
}

/// The same for one that ends by itself; what it printed.
pub(crate) fn says(cluster: &Cluster, folder: &Path, arguments: &[&str]) -> String {
    let ended = start(cluster, folder, arguments).wait();
    assert_eq!(ended.code, Some(0), "{}", ended.text);
    ended.text
}

fn events(text: &str) -> Vec<Value> {
    let lines = text.lines();
    lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[test]
fn events_go_on_when_leaders_are_killed_and_none_is_missed_or_comes_twice() {
    let mut cluster = Cluster::start();
    let (follower, folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    // Events are written down from the version on that all coordinators know.
    cluster.eventually("the newest cluster version", || {
        let status = cluster.status(cluster.leader())?;
        let is_known = |member: &v1::CoordinatorMember| member.supports == status.version;
        status.members.iter().all(is_known).then_some(())
    });
    cluster.submit("first");
    let follow = ["events", "-f", "-o", "json", "--since-event", "0"];
    let mut following = start(&cluster, follower.path(), &follow);
    following.wait_for_line("{\"number\":");
    for name in ["second", "third"] {
        let leader = cluster.leader();
        cluster.coordinators.kill(&[leader]);
        cluster.submit(name);
        cluster.coordinators.restart(leader);
    }
    cluster.all_caught_up();
    let all = ["events", "-o", "json", "--since-event", "0"];
    let all = events(&says(&cluster, folder.path(), &all));
    let last = all.last().unwrap()["number"].as_u64().unwrap();
    following.wait_for_line(&format!("{{\"number\":{last},"));
    signal(following.pid(), "TERM");
    let followed = events(&following.wait().text);
    assert_eq!(followed[..all.len()], all);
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
    let training = Training::start_apart(Shape::new(2, 4));
    let saved = training.until("a checkpoint", |view| view.checkpoints.last().cloned());
    let folders: Vec<&Path> = saved
        .holders
        .iter()
        .map(|one| Path::new(&one.folder))
        .collect();
    let here = tempfile::tempdir().unwrap();
    let expected = here.path().join("expected");
    export(folders[0], &expected, Overwrite::Refuse).unwrap();
    let step = saved.step.to_string();
    let fetch = |out: &str| {
        let arguments = ["fetch", &saved.job_id, "--step", &step, "--out", out];
        let said = says(&training.cluster, here.path(), &arguments);
        assert!(said.starts_with(out), "{said}");
        fs::read(here.path().join(out)).unwrap()
    };
    let expected = fs::read(&expected).unwrap();
    assert!(fetch("both.safetensors") == expected);
    fs::remove_dir_all(folders[0]).unwrap();
    assert!(fetch("one.safetensors") == expected);
}

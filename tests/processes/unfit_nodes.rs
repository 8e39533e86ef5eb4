//! Tests of unusable nodes: one where workers can't start, and one with a duplicate node id.

use std::fs::{self, OpenOptions, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use convoy_proto::v1;
use harness::{Run, TestBench, signal};

use crate::cluster::Cluster;
use crate::leaders::{node_command, spec, start_node};

const LIBRARY_ERROR: &str = "libtorch 2.10.0 was found, 2.11.0 is needed";

fn node_folder(bench: &TestBench, name: &str) -> PathBuf {
    let folder = bench.folder.path().join(name);
    fs::create_dir(&folder).unwrap();
    folder
}

/// A node whose worker can't load its library.
fn start_without_library(name: &str, cluster: &Cluster, folder: &Path) -> Run {
    let worker = folder.join("worker");
    let script = format!("#!/bin/sh\necho 'error: {LIBRARY_ERROR}' >&2\nexit 1\n");
    fs::write(&worker, script).unwrap();
    fs::set_permissions(&worker, Permissions::from_mode(0o755)).unwrap();
    let command = node_command(name, cluster, folder, 2);
    let config = OpenOptions::new()
        .append(true)
        .open(folder.join("agent.toml"));
    writeln!(config.unwrap(), "worker_binary = {worker:?}").unwrap();
    Run::start(command, folder)
}

fn node(cluster: &Cluster, name: &str) -> Option<v1::NodeView> {
    let nodes = cluster.block_on(cluster.client().list_nodes()).unwrap();
    nodes.into_iter().find(|node| node.node_id == name)
}

#[test]
fn job_avoids_a_node_whose_workers_cannot_start_and_the_node_reports_why() {
    let (cluster, bench) = (Cluster::start(), TestBench::new());
    let (first, second) = (node_folder(&bench, "n1"), node_folder(&bench, "n2"));
    // The scheduler would normally pick n1, the first of two free nodes.
    let _unfit = start_without_library("n1", &cluster, &first);
    let _fit = start_node("n2", &cluster, &second, 2);
    cluster.eventually("both nodes", || {
        let views = ["n1", "n2"].map(|name| node(&cluster, name));
        views.iter().all(Option::is_some).then_some(())
    });
    let jobs = cluster.client();
    let job = cluster.block_on(jobs.submit(spec(&bench, 1), 2)).unwrap();
    let view = cluster.eventually("the end of the job", || {
        let view = cluster.block_on(jobs.describe(&job)).unwrap();
        let is_over = convoy_status::JobState::from(view.state()).has_ended();
        is_over.then_some(view)
    });
    assert_eq!(view.state(), v1::JobState::Finished, "{}", view.reason);
    let nodes = view.workers.iter().map(|worker| worker.node_id.as_str());
    assert_eq!(nodes.collect::<Vec<_>>(), ["n2", "n2"]);
    // The job may end before n1's agent has reported its first failed start.
    let withheld = cluster.eventually("what the node lacks", || {
        let withheld = node(&cluster, "n1")?.withheld;
        withheld.filter(|withheld| withheld.reason == LIBRARY_ERROR)
    });
    assert_eq!(withheld.slots, 2);
}

#[test]
fn duplicate_agent_is_rejected_but_a_restarted_agent_is_accepted() {
    let (cluster, bench) = (Cluster::start(), TestBench::new());
    let (first_folder, second_folder) = (node_folder(&bench, "own"), node_folder(&bench, "other"));
    let wait_for_slots = |slots| {
        cluster.eventually("the node", || {
            node(&cluster, "n1").filter(|node| node.lost.is_none() && node.slots == slots)
        })
    };
    let first = start_node("n1", &cluster, &first_folder, 1);
    wait_for_slots(1);
    let result = start_node("n1", &cluster, &second_folder, 2).wait();
    assert_eq!(result.code, Some(1), "{}", result.text);
    let expected = "node n1 already has an agent at 127.0.0.1:";
    assert!(result.text.contains(expected), "{}", result.text);
    wait_for_slots(1);
    signal(first.pid(), "KILL");
    first.wait();
    let _next = start_node("n1", &cluster, &first_folder, 3);
    wait_for_slots(3);
}

//! Nodes that are no use: no worker can start there, or they call themselves as another does.

use std::fs::{self, OpenOptions, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use convoy_proto::v1;
use harness::{Bench, Run, signal};

use crate::cluster::Cluster;
use crate::leaders::{node_command, spec, start_node};

const COMPLAINT: &str = "libtorch 2.10.0 was found, 2.11.0 is needed";

fn node_folder(bench: &Bench, name: &str) -> PathBuf {
    let folder = bench.folder.path().join(name);
    fs::create_dir(&folder).unwrap();
    folder
}

/// A node whose worker can't load its library.
fn start_without_library(name: &str, cluster: &Cluster, folder: &Path) -> Run {
    let worker = folder.join("worker");
    let script = format!("#!/bin/sh\necho 'error: {COMPLAINT}' >&2\nexit 1\n");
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
    let nodes = cluster.wait_on(cluster.client().list_nodes()).unwrap();
    nodes.into_iter().find(|node| node.node_id == name)
}

#[test]
fn jobs_train_where_workers_can_start_and_the_other_node_says_what_it_lacks() {
    let (cluster, bench) = (Cluster::start(), Bench::new());
    let (first, second) = (node_folder(&bench, "n1"), node_folder(&bench, "n2"));
    // The one that would be chosen, as the first of two that are free.
    let _unfit = start_without_library("n1", &cluster, &first);
    let _fit = start_node("n2", &cluster, &second, 2);
    cluster.eventually("both nodes", || {
        let known = ["n1", "n2"].map(|name| node(&cluster, name));
        known.iter().all(Option::is_some).then_some(())
    });
    let jobs = cluster.client();
    let job = cluster.wait_on(jobs.submit(spec(&bench, 1), 2)).unwrap();
    let view = cluster.eventually("the end of the job", || {
        let view = cluster.wait_on(jobs.describe(&job)).unwrap();
        let is_over = convoy_status::JobState::from(view.state()).has_ended();
        is_over.then_some(view)
    });
    assert_eq!(view.state(), v1::JobState::Finished, "{}", view.reason);
    let nodes = view.workers.iter().map(|worker| worker.node_id.as_str());
    assert_eq!(nodes.collect::<Vec<_>>(), ["n2", "n2"]);
    // The job may end before the other node's agent has reported its first try.
    let withheld = cluster.eventually("what the node lacks", || {
        let withheld = node(&cluster, "n1")?.withheld;
        withheld.filter(|withheld| withheld.reason == COMPLAINT)
    });
    assert_eq!(withheld.slots, 2);
}

#[test]
fn second_agent_of_a_node_is_turned_away_and_the_next_life_of_the_first_is_not() {
    let (cluster, bench) = (Cluster::start(), Bench::new());
    let (own, other) = (node_folder(&bench, "own"), node_folder(&bench, "other"));
    let offers = |slots| {
        cluster.eventually("the node", || {
            node(&cluster, "n1").filter(|node| node.lost.is_none() && node.slots == slots)
        })
    };
    let first = start_node("n1", &cluster, &own, 1);
    offers(1);
    let ended = start_node("n1", &cluster, &other, 2).wait();
    assert_eq!(ended.code, Some(1), "{}", ended.text);
    let words = "node n1 has an agent already, which answers at 127.0.0.1:";
    assert!(ended.text.contains(words), "{}", ended.text);
    offers(1);
    signal(first.pid(), "KILL");
    first.wait();
    let _next = start_node("n1", &cluster, &own, 3);
    offers(3);
}

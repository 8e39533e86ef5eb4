//! Tests of a multi-host cluster, set up as in `docs/how-to/set-up-a-cluster.md`. Three hosts run
//! coordinators and two run agents. Each has its own loopback and folders; only the checkpoint
//! folder is shared.

use std::fs;

use harness::{AGENTS, HostedCluster, IMAGES, write_dataset};
use serde_json::Value;

use super::ENDLESS_EPOCHS;

/// The host whose coordinator is cut off.
const LEADER: u8 = 1;

/// A host that is never cut off, used to observe the cluster.
const BYSTANDER: u8 = 2;

/// The host with an agent and nothing else.
const AGENT: u8 = 4;

fn state(job: &Value) -> &str {
    job["state"].as_str().unwrap_or("unknown")
}

fn reason(status: &Value) -> &str {
    status["reason"].as_str().unwrap_or_default()
}

/// Waits until the job's step count increases.
fn wait_for_progress(cluster: &HostedCluster, id: &str) {
    let before = cluster.step(BYSTANDER, id).unwrap_or(0);
    cluster.eventually("the job goes on", |cluster| {
        cluster
            .step(BYSTANDER, id)
            .is_some_and(|step| step > before)
    });
}

/// Process ids of the job's workers, each with its node.
fn workers(job: &Value) -> Vec<(String, u64)> {
    let workers = job["workers"].as_array().into_iter().flatten();
    let pids = workers.filter_map(|worker| {
        let node = worker["node"].as_str()?.to_owned();
        Some((node, worker["pid"].as_u64()?))
    });
    pids.collect()
}

fn wait_for_end(cluster: &HostedCluster, id: &str) -> Value {
    cluster.eventually("the job ends", |cluster| {
        ["finished", "failed", "cancelled"].contains(&state(&cluster.job(BYSTANDER, id)))
    });
    cluster.job(BYSTANDER, id)
}

#[test]
fn job_finishes_on_two_hosts_without_leaking_the_key() {
    let Some(cluster) = HostedCluster::start() else {
        return;
    };
    let spec = cluster.spec(BYSTANDER, 2);
    let submitted = cluster.convoy(
        BYSTANDER,
        &["submit", &spec, "--workers", "2", "--wait", "--plain"],
    );
    let output = String::from_utf8_lossy(&submitted.stderr);
    assert_eq!(submitted.status.code(), Some(0), "{output}");
    let job = cluster.job(BYSTANDER, "tiny-1");
    assert_eq!(state(&job), "finished", "{}", reason(&job));
    let mut nodes: Vec<String> = workers(&job).into_iter().map(|(node, _)| node).collect();
    nodes.sort();
    assert_eq!(nodes, AGENTS.map(HostedCluster::node_name));
    let folder = job["checkpoints"][0]["folder"].as_str().unwrap();
    let slices = fs::read_dir(folder).unwrap().filter(|entry| {
        let name = entry.as_ref().unwrap().file_name();
        name.to_string_lossy().ends_with(".safetensors")
    });
    assert_eq!(slices.count(), 2, "both hosts write to the shared folder");

    let key = cluster.key();
    let mut output = cluster.logs();
    assert!(
        output.len() > 5,
        "coordinators, agents and workers have logs"
    );
    output.push((
        "convoy".into(),
        [submitted.stdout, submitted.stderr].concat(),
    ));
    output.extend(super::secrets::command_lines());
    super::secrets::assert_not_leaked(&key, &output);
}

#[test]
#[ignore = "over ten seconds"]
fn long_job_continues_while_the_leaders_host_is_partitioned() {
    let Some(cluster) = HostedCluster::start() else {
        return;
    };
    let transfer = ["cluster", "transfer-leader", "--to", &LEADER.to_string()];
    cluster.eventually("the leader's host is the one to be cut off", |cluster| {
        cluster.convoy(BYSTANDER, &transfer).status.success()
    });
    let id = cluster.submit(BYSTANDER, ENDLESS_EPOCHS);
    wait_for_progress(&cluster, &id);
    let before = workers(&cluster.job(BYSTANDER, &id));

    cluster.network().cut(LEADER);
    cluster.eventually("another leads", |cluster| {
        let status = cluster.json(BYSTANDER, &["cluster", "status"]);
        status["leader"]
            .as_u64()
            .is_some_and(|id| id != u64::from(LEADER))
    });
    wait_for_progress(&cluster, &id);

    cluster.network().heal(LEADER);
    cluster.eventually("the one that was cut off follows", |cluster| {
        let status = cluster.json(BYSTANDER, &["cluster", "status"]);
        let members = status["coordinators"].as_array();
        let mut members = members.into_iter().flatten();
        members.any(|member| member["id"] == u64::from(LEADER) && member["state"] == "follows")
    });
    let job = cluster.job(LEADER, &id);
    assert_eq!(state(&job), "training", "{}", reason(&job));
    wait_for_progress(&cluster, &id);
    assert_eq!(
        workers(&cluster.job(BYSTANDER, &id)),
        before,
        "no worker was started anew"
    );
    let cancelled = cluster.convoy(BYSTANDER, &["cancel", &id]);
    assert!(cancelled.status.success(), "{cancelled:?}");
    assert_eq!(state(&wait_for_end(&cluster, &id)), "cancelled");
}

#[test]
fn job_continues_without_a_partitioned_node_and_uses_it_again_when_it_returns() {
    let Some(cluster) = HostedCluster::start() else {
        return;
    };
    let first = cluster.submit(BYSTANDER, ENDLESS_EPOCHS);
    wait_for_progress(&cluster, &first);

    cluster.network().cut(AGENT);
    cluster.eventually("the job goes on with who is left", |cluster| {
        let job = cluster.job(BYSTANDER, &first);
        reason(&job).contains("training with 1 of 2 workers, at 50% capacity: ")
    });
    wait_for_progress(&cluster, &first);
    cluster.eventually("the node is lost", |cluster| {
        cluster.node(BYSTANDER, AGENT)["state"] == "lost"
    });
    let node = cluster.node(BYSTANDER, AGENT);
    assert_eq!(node["state"], "lost");
    assert_eq!(reason(&node), "no heartbeat from its agent");
    let second = cluster.submit(BYSTANDER, 1);
    let waiting_job = cluster.job(BYSTANDER, &second);
    assert_eq!(state(&waiting_job), "waiting", "{}", reason(&waiting_job));

    cluster.network().heal(AGENT);
    cluster.eventually("the node is back", |cluster| {
        cluster.node(BYSTANDER, AGENT)["state"] == "alive"
    });
    cluster.eventually("the job has all its workers again", |cluster| {
        let job = cluster.job(BYSTANDER, &first);
        reason(&job).contains("training with 2 workers: ")
    });
    wait_for_progress(&cluster, &first);
    let cancelled = cluster.convoy(BYSTANDER, &["cancel", &first]);
    assert!(cancelled.status.success(), "{cancelled:?}");
    let finished = wait_for_end(&cluster, &second);
    assert_eq!(state(&finished), "finished", "{}", reason(&finished));
}

#[test]
fn job_trains_on_one_hosts_data_and_the_other_host_logs_its_mismatched_files() {
    let Some(cluster) = HostedCluster::start() else {
        return;
    };
    write_dataset(&cluster.data_folder(AGENT), IMAGES + 8);
    let id = cluster.submit(BYSTANDER, 1);
    let finished = wait_for_end(&cluster, &id);
    assert_eq!(state(&finished), "finished", "{}", reason(&finished));
    let logs = cluster.logs().into_iter();
    let logs: String = logs
        .map(|(_, log)| String::from_utf8_lossy(&log).into_owned())
        .collect();
    let mismatch_line = logs
        .lines()
        .find(|line| line.contains("differ from those that the job started with"));
    assert!(
        mismatch_line.is_some_and(|line| line.contains("train-images-idx3-ubyte")),
        "{logs}"
    );
}

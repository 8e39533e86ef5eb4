//! The scenarios in `tests/scenarios`, played by `convoy chaos` on real processes: what they come to, not how fast that is.

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::coordinators::Coordinators;
use harness::{Ended, Run, convoy, say_skipped, signal};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::disturbed_job::{Shape, Training, is_gone};
use crate::leaders::node_command;

const JSON: &str = "figures.json";
const SVG: &str = "picture.svg";

/// Begins to play a scenario, with all its files below `folder`.
fn start(name: &str, folder: &Path, more: &[&str]) -> Run {
    let mut command = convoy();
    command
        .arg("chaos")
        .arg(name)
        .args(more)
        .args(["--plain", "--data-dir"])
        .arg(folder.join("clusters"))
        .arg("--json")
        .arg(folder.join(JSON))
        .arg("--svg")
        .arg(folder.join(SVG))
        // It would be one store for all nodes.
        .env_remove("CONVOY_CACHE")
        .env("XDG_CACHE_HOME", env!("CARGO_TARGET_TMPDIR"));
    Run::start(command, folder)
}

/// Plays a scenario, whose checks must all hold; what it wrote.
fn play(name: &str, more: &[&str]) -> Value {
    let folder = tempfile::tempdir().unwrap();
    let ended = start(name, folder.path(), more).wait_long();
    assert_eq!(ended.code, Some(0), "{}", ended.text);
    let left: Vec<_> = ended.new_files.iter().collect();
    assert_eq!(left.len(), 2, "only what was asked for is left: {left:?}");
    assert!(
        fs::read_to_string(folder.path().join(SVG))
            .unwrap()
            .starts_with("<svg")
    );
    let figures: Value =
        serde_json::from_slice(&fs::read(folder.path().join(JSON)).unwrap()).unwrap();
    assert_eq!(figures["passed"], true, "{:#}", figures["checks"]);
    for check in figures["checks"].as_array().unwrap() {
        let is_needed =
            ["job", "faults", "audit", "weights"].contains(&check["name"].as_str().unwrap());
        assert!(!is_needed || check["passed"] == true, "{check}");
    }
    figures
}

/// Plays the short form; these faults must have been caused, in this order.
fn play_short(name: &str, expected: &[&str]) -> Value {
    let figures = play(name, &["--short"]);
    let faults = figures["faults"].as_array().unwrap().iter();
    let actions: Vec<_> = faults
        .map(|fault| fault["action"].as_str().unwrap())
        .collect();
    assert_eq!(
        &actions[..expected.len()],
        expected,
        "{:#}",
        figures["faults"]
    );
    figures
}

/// Workers were lost, and others went on.
#[track_caller]
fn assert_formed_anew(figures: &Value) {
    assert!(figures["generation"].as_u64().unwrap() > 1, "{figures:#}");
}

#[test]
fn scenario_of_killed_workers_loses_nothing() {
    assert_formed_anew(&play_short("workers-killed", &["kill"]));
}

#[test]
fn scenario_of_nodes_killed_during_a_transfer_loses_nothing() {
    let expected = [&["slow"; 5][..], &["kill", "kill", "resume"]].concat();
    let figures = play_short("transfer-broken", &expected);
    let killed = |fault: usize| &figures["faults"][fault]["subjects"];
    assert_ne!(killed(5), killed(6));
    let mut checks = figures["checks"].as_array().unwrap().iter();
    let inputs = checks.find(|check| check["name"] == "inputs").unwrap();
    assert_eq!(inputs["passed"], true, "{inputs}");
}

#[test]
#[ignore = "half a minute"]
fn long_scenario_of_lost_leaders_loses_nothing_and_no_worker() {
    let figures = play_short("leader-lost", &["kill", "pause"]);
    assert_eq!(figures["generation"], 1);
}

#[test]
#[ignore = "half a minute"]
fn long_scenario_of_a_node_that_is_cut_off_loses_nothing() {
    assert_formed_anew(&play_short("node-cut-off", &["partition"]));
}

#[test]
#[ignore = "half a minute"]
fn long_scenario_of_slow_links_and_stragglers_loses_nothing() {
    play_short("slow-link", &["slow", "pause"]);
}

#[test]
#[ignore = "half a minute"]
fn long_scenario_of_urgent_jobs_loses_nothing() {
    assert_formed_anew(&play_short("urgent-job", &["urgent_job", "urgent_job"]));
}

/// Whether this user may mount a disk of its own without becoming another.
fn has_disks() -> bool {
    let mount = ["-m", "sh", "-c", "mount -t tmpfs none /mnt"];
    let tried = Command::new("unshare").args(mount).output();
    let mounts = tried.is_ok_and(|tried| tried.status.success());
    if !mounts {
        say_skipped("a disk that is to be full needs root");
    }
    mounts
}

#[test]
#[ignore = "half a minute"]
fn long_scenario_of_disks_that_fail_loses_nothing() {
    if !has_disks() {
        return;
    }
    let expected = ["fill_disk", "pause", "damage_checkpoint", "kill"];
    let figures = play_short("disk-full", &expected);
    let said = figures["faults"][2]["done"][0].as_str().unwrap();
    let (_, damaged) = said.split_once("step-").unwrap();
    let damaged: u64 = damaged.split('/').next().unwrap().parse().unwrap();
    let steps = figures["steps"]["rows"].as_array().unwrap().iter();
    let steps: Vec<u64> = steps.map(|row| row[2].as_u64().unwrap()).collect();
    let mut pairs = steps.windows(2);
    let again = pairs.find(|pair| pair[1] <= pair[0]).unwrap()[1];
    assert!(again < damaged, "{again}, and that of {damaged} is damaged");
}

#[test]
#[ignore = "half a minute"]
fn long_scenario_of_nodes_that_come_and_go_loses_nothing() {
    assert_formed_anew(&play_short("nodes-replaced", &["add", "drain"]));
}

#[test]
#[ignore = "a minute"]
fn long_scenario_of_replaced_disks_keeps_the_weights_of_finished_paused_and_training_jobs() {
    let figures = play_short("disks-replaced", &["replace_disk"; 3]);
    assert_formed_anew(&figures);
    for name in ["finished job", "paused job"] {
        let mut checks = figures["checks"].as_array().unwrap().iter();
        let check = checks.find(|check| check["name"] == name).unwrap();
        assert_eq!(check["passed"], true, "{check}");
    }
}

#[test]
fn disks_of_a_cluster_that_runs_already_are_never_replaced() {
    let cluster = Cluster::of(Coordinators::that_allow_chaos());
    let (folder, endpoints) = (
        tempfile::tempdir().unwrap(),
        cluster.coordinators.endpoints(),
    );
    let arguments = ["--job", "calm-1", "--coordinators", &endpoints];
    let ended = start("disks-replaced", folder.path(), &arguments).wait();
    assert_eq!(ended.code, Some(2), "{}", ended.text);
    assert!(ended.text.contains("own cluster"), "{}", ended.text);
}

#[test]
fn scenario_that_is_interrupted_leaves_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let mut run = start("leader-lost", folder.path(), &[]);
    run.wait_for_line("training: generation 1");
    signal(run.pid(), "INT");
    let ended = run.wait();
    assert_eq!(ended.code, Some(130), "{}", ended.text);
    assert!(ended.new_files.is_empty(), "{:?}", ended.new_files);
}

#[test]
#[ignore = "half a minute"]
fn long_scenario_in_which_a_coordinator_crashes_fails() {
    let folder = tempfile::tempdir().unwrap();
    let mut run = start("leader-lost", folder.path(), &["--short"]);
    run.wait_for_line("training: generation 1");
    // Not by the scenario.
    signal(run.processes("convoy-coordinator")[0], "ABRT");
    let ended = run.wait_long();
    assert_eq!(ended.code, Some(1), "{}", ended.text);
    assert!(ended.text.contains("FAILED: coordinator"), "{}", ended.text);
}

/// Runs a scenario with one killed worker on a cluster that runs already.
fn disturb(cluster: &Cluster, more: &[&str]) -> Ended {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("kill.toml");
    let text =
        "name = \"kill\"\n[checks]\nreference = false\n[[fault]]\nat_s = 0\naction = \"kill\"\n";
    fs::write(&file, text).unwrap();
    let mut command = convoy();
    command
        .arg("chaos")
        .arg(file)
        .args([
            "--plain",
            "--coordinators",
            &cluster.coordinators.endpoints(),
        ])
        .args(more);
    Run::start(command, folder.path()).wait()
}

#[test]
fn job_of_a_cluster_that_runs_already_is_disturbed_and_proven() {
    let cluster = Cluster::of(Coordinators::that_allow_chaos());
    let shape = Shape::new(2, 5);
    let training = Training::start_apart_in(cluster, shape);
    let job = training.view().job_id;
    let ended = disturb(&training.cluster, &["--job", &job]);
    assert_eq!(ended.code, Some(0), "{}", ended.text);
    assert!(ended.text.contains("killed worker"), "{}", ended.text);
    assert!(ended.text.contains("exactly once"), "{}", ended.text);
    training.finish(&[]);
}

#[test]
fn cluster_that_does_not_allow_chaos_is_left_alone() {
    let cluster = Cluster::start();
    let job = cluster.submit("calm");
    let ended = disturb(&cluster, &["--job", job.as_str()]);
    assert_eq!(ended.code, Some(1), "{}", ended.text);
    assert!(
        ended.text.contains("does not allow chaos"),
        "{}",
        ended.text
    );
}

#[test]
fn node_that_does_not_allow_chaos_is_left_alone_whatever_coordinators_allow() {
    let cluster = Cluster::of(Coordinators::that_allow_chaos());
    let folder = tempfile::tempdir().unwrap();
    let command = node_command("n1", &cluster, folder.path(), 1);
    let config = folder.path().join("agent.toml");
    let text = fs::read_to_string(&config).unwrap();
    let text = text.replace("allow_chaos = true", "allow_chaos = false");
    fs::write(&config, text).unwrap();
    let agent = Run::start(command, folder.path());
    let jobs = cluster.client();
    cluster.eventually("the node", || {
        let nodes = cluster.wait_on(jobs.list_nodes()).unwrap();
        (nodes.len() == 1).then_some(())
    });
    let ended = disturb(&cluster, &["--job", "calm-1"]);
    assert_eq!(ended.code, Some(1), "{}", ended.text);
    let refused = "node n1 takes no part in chaos";
    assert!(ended.text.contains(refused), "{}", ended.text);
    signal(agent.pid(), "TERM");
    is_gone(agent);
}

#[test]
#[ignore = "ten minutes"]
fn long_scenarios_lose_nothing() {
    for name in [
        "workers-killed",
        "leader-lost",
        "node-cut-off",
        "slow-link",
        "disk-full",
        "disks-replaced",
        "nodes-replaced",
        "transfer-broken",
    ] {
        play(name, &[]);
    }
}

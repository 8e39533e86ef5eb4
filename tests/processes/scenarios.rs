//! Runs the fault scenarios in `tests/scenarios` with `convoy chaos`. Checks their outcomes, not
//! their timing.

mod defences;

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::coordinators::Coordinators;
use harness::{Run, RunOutcome, TestFolder, convoy, report_forbidden, signal};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::job_fixture::{JobShape, TrainingJob, assert_clean_exit};
use crate::leaders::node_command;

const REPORT_FILE: &str = "figures.json";
const PLOT_FILE: &str = "picture.svg";

/// Starts a scenario, with all its files under `folder`.
fn start(name: &str, folder: &Path, extra_args: &[&str]) -> Run {
    let mut command = convoy();
    command
        .arg("chaos")
        .arg(name)
        .args(extra_args)
        .args(["--plain", "--data-dir"])
        .arg(folder.join("clusters"))
        .arg("--json")
        .arg(folder.join(REPORT_FILE))
        .arg("--svg")
        .arg(folder.join(PLOT_FILE))
        // Otherwise all nodes would share one input store.
        .env_remove("CONVOY_CACHE")
        .env("XDG_CACHE_HOME", env!("CARGO_TARGET_TMPDIR"));
    Run::start(command, folder)
}

/// Runs a scenario, asserts that its checks pass, and returns its JSON report.
fn run_scenario(name: &str, extra_args: &[&str]) -> Value {
    let folder = TestFolder::new();
    let outcome = start(name, folder.path(), extra_args).wait_long();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    let new_files: Vec<_> = outcome.new_files.iter().collect();
    assert_eq!(
        new_files.len(),
        2,
        "only what was asked for is left: {new_files:?}"
    );
    assert!(
        fs::read_to_string(folder.path().join(PLOT_FILE))
            .unwrap()
            .starts_with("<svg")
    );
    let report: Value =
        serde_json::from_slice(&fs::read(folder.path().join(REPORT_FILE)).unwrap()).unwrap();
    assert_eq!(report["passed"], true, "{:#}", report["checks"]);
    for check in report["checks"].as_array().unwrap() {
        let is_required =
            ["job", "faults", "audit", "weights"].contains(&check["name"].as_str().unwrap());
        assert!(!is_required || check["passed"] == true, "{check}");
    }
    report
}

/// Runs a scenario with `--short`, and asserts that its first faults are `expected`.
fn run_short_scenario(name: &str, expected: &[&str]) -> Value {
    let report = run_scenario(name, &["--short"]);
    let faults = report["faults"].as_array().unwrap().iter();
    let actions: Vec<_> = faults
        .map(|fault| fault["action"].as_str().unwrap())
        .collect();
    assert_eq!(
        &actions[..expected.len()],
        expected,
        "{:#}",
        report["faults"]
    );
    report
}

/// Every change to the set of workers starts a new generation.
#[track_caller]
fn assert_membership_changed(report: &Value) {
    assert!(report["generation"].as_u64().unwrap() > 1, "{report:#}");
}

#[test]
fn scenario_of_killed_workers_loses_nothing() {
    assert_membership_changed(&run_short_scenario("workers-killed", &["kill"]));
}

#[test]
#[ignore = "over ten seconds"]
fn long_scenario_of_nodes_killed_during_a_transfer_loses_nothing() {
    let expected = [&["slow"; 5][..], &["kill", "kill", "resume"]].concat();
    let report = run_short_scenario("transfer-broken", &expected);
    let killed = |fault: usize| &report["faults"][fault]["subjects"];
    assert_ne!(killed(5), killed(6));
    let mut checks = report["checks"].as_array().unwrap().iter();
    let inputs = checks.find(|check| check["name"] == "inputs").unwrap();
    assert_eq!(inputs["passed"], true, "{inputs}");
}

#[test]
#[ignore = "half a minute"]
fn long_scenario_of_lost_leaders_loses_nothing_and_no_worker() {
    let report = run_short_scenario("leader-lost", &["kill", "pause"]);
    assert_eq!(report["generation"], 1);
}

#[test]
#[ignore = "half a minute"]
fn long_scenario_of_a_node_that_is_cut_off_loses_nothing() {
    assert_membership_changed(&run_short_scenario("node-cut-off", &["partition"]));
}

#[test]
#[ignore = "half a minute"]
fn long_scenario_of_slow_links_and_stragglers_loses_nothing() {
    run_short_scenario("slow-link", &["slow", "pause"]);
}

#[test]
#[ignore = "half a minute"]
fn long_scenario_of_urgent_jobs_loses_nothing() {
    assert_membership_changed(&run_short_scenario(
        "urgent-job",
        &["urgent_job", "urgent_job"],
    ));
}

/// Whether this user can mount a tmpfs without a user namespace. Reports a skip if not.
fn can_mount() -> bool {
    let mount = ["-m", "sh", "-c", "mount -t tmpfs none /mnt"];
    let result = Command::new("unshare").args(mount).output();
    let is_permitted = result.is_ok_and(|result| result.status.success());
    if !is_permitted {
        report_forbidden("a disk that is to be full needs root");
    }
    is_permitted
}

#[test]
#[ignore = "half a minute"]
fn long_scenario_of_disks_that_fail_loses_nothing() {
    if !can_mount() {
        return;
    }
    let expected = ["fill_disk", "pause", "damage_checkpoint", "kill"];
    let report = run_short_scenario("disk-full", &expected);
    let output = report["faults"][2]["done"][0].as_str().unwrap();
    let (_, corrupt_step) = output.split_once("step-").unwrap();
    let corrupt_step: u64 = corrupt_step.split('/').next().unwrap().parse().unwrap();
    let steps = report["steps"]["rows"].as_array().unwrap().iter();
    let steps: Vec<u64> = steps.map(|row| row[2].as_u64().unwrap()).collect();
    let mut pairs = steps.windows(2);
    let resumed_step = pairs.find(|pair| pair[1] <= pair[0]).unwrap()[1];
    assert!(
        resumed_step < corrupt_step,
        "{resumed_step}, and that of {corrupt_step} is damaged"
    );
}

#[test]
#[ignore = "half a minute"]
fn long_scenario_of_nodes_that_come_and_go_loses_nothing() {
    assert_membership_changed(&run_short_scenario("nodes-replaced", &["add", "drain"]));
}

#[test]
#[ignore = "a minute"]
fn long_scenario_of_replaced_disks_keeps_the_weights_of_finished_paused_and_training_jobs() {
    let report = run_short_scenario("disks-replaced", &["replace_disk"; 3]);
    assert_membership_changed(&report);
    for name in ["finished job", "paused job"] {
        let mut checks = report["checks"].as_array().unwrap().iter();
        let check = checks.find(|check| check["name"] == name).unwrap();
        assert_eq!(check["passed"], true, "{check}");
    }
}

#[test]
fn disks_of_an_existing_cluster_are_never_replaced() {
    let cluster = Cluster::new(Coordinators::start_with_chaos());
    let (folder, endpoints) = (TestFolder::new(), cluster.coordinators.endpoints());
    let arguments = ["--job", "calm-1", "--coordinators", &endpoints];
    let outcome = start("disks-replaced", folder.path(), &arguments).wait();
    assert_eq!(outcome.code, Some(2), "{}", outcome.text);
    assert!(
        outcome.text.contains("a cluster that the scenario starts"),
        "{}",
        outcome.text
    );
}

#[test]
fn scenario_that_is_interrupted_leaves_nothing() {
    let folder = TestFolder::new();
    let mut run = start("leader-lost", folder.path(), &[]);
    run.wait_for_line("training: generation 1");
    signal(run.pid(), "INT");
    let outcome = run.wait();
    assert_eq!(outcome.code, Some(130), "{}", outcome.text);
    assert!(outcome.new_files.is_empty(), "{:?}", outcome.new_files);
}

#[test]
#[ignore = "half a minute"]
fn long_scenario_in_which_a_coordinator_crashes_fails() {
    let folder = TestFolder::new();
    let mut run = start("leader-lost", folder.path(), &["--short"]);
    run.wait_for_line("training: generation 1");
    // A crash that the scenario did not cause.
    signal(run.processes("convoy-coordinator")[0], "ABRT");
    let outcome = run.wait_long();
    assert_eq!(outcome.code, Some(1), "{}", outcome.text);
    assert!(
        outcome.text.contains("FAILED: coordinator"),
        "{}",
        outcome.text
    );
}

/// Runs a scenario that kills one worker in an existing cluster.
fn run_kill_scenario(cluster: &Cluster, extra_args: &[&str]) -> RunOutcome {
    let folder = TestFolder::new();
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
        .args(extra_args);
    Run::start(command, folder.path()).wait()
}

#[test]
#[ignore = "over ten seconds"]
fn long_job_in_an_existing_cluster_survives_a_scenario_and_passes_the_audit() {
    let cluster = Cluster::new(Coordinators::start_with_chaos());
    let shape = JobShape::new(2, 5);
    let training = TrainingJob::start_on_separate_nodes_in(cluster, shape);
    let job = training.view().job_id;
    let outcome = run_kill_scenario(&training.cluster, &["--job", &job]);
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    assert!(outcome.text.contains("killed worker"), "{}", outcome.text);
    assert!(outcome.text.contains("exactly once"), "{}", outcome.text);
    training.finish(&[]);
}

#[test]
fn cluster_that_does_not_allow_chaos_is_left_alone() {
    let cluster = Cluster::start();
    let job = cluster.submit("calm");
    let outcome = run_kill_scenario(&cluster, &["--job", job.as_str()]);
    assert_eq!(outcome.code, Some(1), "{}", outcome.text);
    assert!(
        outcome.text.contains("does not allow chaos"),
        "{}",
        outcome.text
    );
}

#[test]
fn node_that_does_not_allow_chaos_is_left_alone_whatever_coordinators_allow() {
    let cluster = Cluster::new(Coordinators::start_with_chaos());
    let folder = TestFolder::new();
    let command = node_command("n1", &cluster, folder.path(), 1);
    let config = folder.path().join("agent.toml");
    let text = fs::read_to_string(&config).unwrap();
    let text = text.replace("allow_chaos = true", "allow_chaos = false");
    fs::write(&config, text).unwrap();
    let agent = Run::start(command, folder.path());
    let jobs = cluster.client();
    cluster.eventually("the node", || {
        let nodes = cluster.block_on(jobs.list_nodes()).unwrap();
        (nodes.len() == 1).then_some(())
    });
    let outcome = run_kill_scenario(&cluster, &["--job", "calm-1"]);
    assert_eq!(outcome.code, Some(1), "{}", outcome.text);
    let expected = "cannot inject faults on node n1";
    assert!(outcome.text.contains(expected), "{}", outcome.text);
    signal(agent.pid(), "TERM");
    assert_clean_exit(agent);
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
        run_scenario(name, &[]);
    }
}

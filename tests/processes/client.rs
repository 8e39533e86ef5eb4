//! Tests the Python client and its examples. The assertions are in the scripts in `client`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use convoy_skip::report_skipped;
use harness::{Run, TestBench, TestFolder, binary, interruptible};

use crate::cluster::Cluster;
use crate::leaders::start_node;
use crate::unchanged;

fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// A Python in `folder` that has the client, the command and `packages`, but none of the system's.
fn python(folder: &Path, packages: Option<PathBuf>) -> Command {
    let path = env::var_os("PATH").unwrap();
    let path = [binary("convoy").with_file_name("")]
        .into_iter()
        .chain(env::split_paths(&path));
    let modules = [source("deploy/python")].into_iter().chain(packages);
    let mut python = interruptible("python3");
    python
        .args(["-S", "-B"])
        .current_dir(folder)
        .env("PATH", env::join_paths(path).unwrap())
        .env("PYTHONPATH", env::join_paths(modules).unwrap());
    python
}

fn assert_succeeds(python: Command, folder: &Path) {
    let outcome = Run::start(python, folder).wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
}

fn scenario(name: &str) -> (TestBench, Command) {
    let bench = TestBench::new();
    let _ = bench.spec(2, unchanged);
    let mut python = python(bench.folder.path(), None);
    python
        .arg(source("tests/processes/client/scenarios.py"))
        .arg(name);
    (bench, python)
}

/// A cluster with one node of two slots, which is the default cluster of `python`.
fn start_cluster(python: &mut Command, node_folder: &Path) -> (Cluster, Run) {
    let cluster = Cluster::start();
    let node = start_node("node-1", &cluster, node_folder, 2);
    python.env("CONVOY_COORDINATORS", cluster.coordinators.endpoints());
    (cluster, node)
}

#[test]
fn client_follows_and_controls_a_job_through_a_change_of_leader() {
    let (bench, mut python) = scenario("cluster");
    let node_folder = TestFolder::new();
    let (mut cluster, _node) = start_cluster(&mut python, node_folder.path());
    let leader = cluster.leader();
    python.env("LEADER_PID", cluster.coordinators.pid(leader).to_string());
    assert_succeeds(python, bench.folder.path());
    assert!(!cluster.coordinators.wait(leader).success());
}

#[test]
fn client_controls_concurrent_local_runs_and_reads_them_after_their_end() {
    let (bench, python) = scenario("local");
    assert_succeeds(python, bench.folder.path());
}

#[test]
#[ignore = "starts several runs"]
fn long_client_reports_failed_interrupted_and_killed_runs() {
    let (bench, python) = scenario("stopped");
    assert_succeeds(python, bench.folder.path());
}

/// A copy of the examples, and a Python with their packages.
fn examples() -> Option<(TestFolder, Command)> {
    let packages = source(".tools/notebook");
    if !packages.exists() {
        report_skipped("needs the packages of `cargo xtask test --long process-tests`");
        return None;
    }
    let folder = TestFolder::new();
    for name in ["make_images.py", "shapes.toml", "study.py", "train.ipynb"] {
        let example = source("deploy/examples/notebook").join(name);
        fs::copy(example, folder.path().join(name)).unwrap();
    }
    let python = python(folder.path(), Some(packages));
    Some((folder, python))
}

#[test]
#[ignore = "needs Jupyter, pandas and Matplotlib"]
fn long_example_notebook_submits_follows_plots_and_predicts() {
    let Some((folder, mut python)) = examples() else {
        return;
    };
    let node_folder = TestFolder::new();
    let _cluster = start_cluster(&mut python, node_folder.path());
    python.arg(source("tests/processes/client/execute_notebook.py"));
    assert_succeeds(python, folder.path());
}

#[test]
#[ignore = "needs Optuna, and trains six jobs"]
fn long_example_study_finds_a_learning_rate() {
    let Some((folder, mut python)) = examples() else {
        return;
    };
    python.arg(source("tests/processes/client/execute_study.py"));
    assert_succeeds(python, folder.path());
}

#[test]
fn client_executes_a_command_and_downloads_its_files() {
    let (bench, mut python) = scenario("command");
    let node_folder = TestFolder::new();
    let _cluster = start_cluster(&mut python, node_folder.path());
    assert_succeeds(python, bench.folder.path());
}

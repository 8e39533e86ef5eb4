//! Tests that no program listens on a non-loopback address without a cluster key or `--insecure`.

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::{TestBench, binary};
use tempfile::TempDir;

use super::{assert_run_failed, unchanged};

/// An unassigned address from a range reserved for documentation.
const ADDRESS: &str = "192.0.2.1";

/// The expected error when the address comes from a command-line flag.
const FLAG_ERROR: &str = "192.0.2.1 can be reached from other machines, so anyone on the network could run jobs here. Set up \
                    authentication with `convoy cluster init`, give every \
                    process the same --cluster-key FILE, or listen on \
                    127.0.0.1 or [::1]. To allow access without authentication, pass --insecure";

const SPEC: &str = r#"{
  "name": "tiny", "model": {"name": "small_cnn", "classes": 4},
  "data": {"format": "idx", "train_images": "/a", "train_labels": "/b", "test_images": "/c", "test_labels": "/d", "mean": [0.3], "std": [0.3]},
  "training": {"epochs": 1, "global_batch": 8, "data_shards": 2},
  "optimizer": {"name": "sgd", "learning_rate": 0.1},
  "elastic": {"min_workers": 1, "max_workers": 2},
  "checkpoints": {"folder": "/checkpoints"}
}"#;

/// Runs a command that must fail with exit code `code`, and returns its stderr.
fn expect_failure(mut command: Command, code: i32) -> String {
    let output = command.output();
    let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    assert!(output.stdout.is_empty(), "{:?}", output.stdout);
    stderr
}

/// Writes `text` to a config file in `folder` and returns a command that uses it.
fn command_with_config(program: &str, folder: &Path, text: &str) -> Command {
    fs::write(folder.join("own.toml"), text).expect("the test's own folder can be written");
    let mut command = Command::new(binary(program));
    command.args(["--config", "own.toml"]).current_dir(folder);
    command
}

/// The expected error when the address comes from `listen` on line 2 of a config file.
fn config_error(value: &str) -> String {
    let underlined = "^".repeat(value.len() + 2);
    format!(
        "error: own.toml:2:10: listen: {ADDRESS} can be reached from other machines without \
         authentication [invalid-value]\n  \
         2 | listen = \"{value}\"\n    |          {underlined}\n  \
         hint: set the host up with `convoy cluster init` or `convoy join`, or set cluster_key = \
         \"FILE\" (the same file on every node)\n  \
         hint: to allow access without a key, set insecure = true\n"
    )
}

#[test]
fn coordinator_rejects_an_external_address_without_authentication() {
    let folder = TempDir::new().unwrap();
    let text = format!("id = 1\nlisten = \"{ADDRESS}:7700\"\ndata_dir = \"data\"\n");
    let stderr = expect_failure(
        command_with_config("convoy-coordinator", folder.path(), &text),
        2,
    );
    assert_eq!(stderr, config_error("192.0.2.1:7700"));
    assert!(!folder.path().join("data").exists(), "nothing was begun");
}

#[test]
fn agent_rejects_an_external_address_without_authentication() {
    let folder = TempDir::new().unwrap();
    let text = format!(
        "node_id = \"n1\"\nlisten = \"{ADDRESS}\"\ncoordinators = [\"http://127.0.0.1:7700\"]\nslots = 1\nwork_dir = \"work\"\n"
    );
    let stderr = expect_failure(command_with_config("convoy-agent", folder.path(), &text), 2);
    assert_eq!(stderr, config_error(ADDRESS));
    let mut flags = Command::new(binary("convoy-agent"));
    flags
        .args(["--coordinator", "http://127.0.0.1:7700", "--node-id", "n1"])
        .args(["--slots", "1", "--advertised-host", ADDRESS, "--work-dir"])
        .arg(folder.path().join("work"));
    assert_eq!(
        expect_failure(flags, 1),
        format!("convoy-agent: {FLAG_ERROR}\n")
    );
    assert!(!folder.path().join("work").exists(), "nothing was begun");
}

#[test]
fn worker_rejects_an_external_address_without_authentication() {
    let folder = TempDir::new().unwrap();
    let spec = folder.path().join("spec.json");
    fs::write(&spec, SPEC).unwrap();
    let mut worker = Command::new(binary("convoy-worker"));
    worker
        .args(["--coordinator", "http://127.0.0.1:7700", "--job", "tiny-1"])
        .args(["--worker-id", "0", "--incarnation", "1"])
        .args(["--advertised-host", ADDRESS, "--spec-file"])
        .arg(&spec);
    let stderr = expect_failure(worker, 1);
    assert_eq!(
        stderr,
        format!("error: cannot start the worker\n  because: {FLAG_ERROR}\n")
    );
}

#[test]
fn run_rejects_an_external_address_without_authentication() {
    let bench = TestBench::new();
    let spec = bench.spec(1, unchanged);
    let result = bench.run(&spec, 1, &["--listen", "192.0.2.1:0"]).wait();
    assert_eq!(result.code, Some(1), "{}", result.text);
    assert_run_failed(&bench, &result, &[&format!("error: {FLAG_ERROR}")]);
}

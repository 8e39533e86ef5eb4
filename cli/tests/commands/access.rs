//! Tests of cluster selection and access: the client configuration file, `convoy token` and
//! `convoy dashboard`. Also covers shell completions.
#![allow(
    clippy::unwrap_used,
    reason = "helpers of tests; clippy's allowance reaches only test functions"
)]

use std::fs;

use crate::cluster::TestCluster;
use crate::fixture::{CommandOutput, TestDir};

/// Writes the client configuration that `convoy` reads when run in `dir`.
fn configure(dir: &TestDir, text: &str) {
    let folder = dir.path().join("convoy");
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("config.toml"), text).unwrap();
}

fn write_cluster_key(dir: &TestDir) -> &'static str {
    let key: Vec<u8> = (0..32_u8).map(|byte| byte.wrapping_mul(83)).collect();
    fs::write(dir.path().join("cluster.key"), key).unwrap();
    let permissions = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    fs::set_permissions(dir.path().join("cluster.key"), permissions).unwrap();
    "cluster.key"
}

#[test]
fn configured_default_cluster_is_used_unless_another_is_named() {
    let cluster = TestCluster::start();
    let dir = &cluster.dir;
    let text = format!(
        "default = \"here\"\n[clusters.here]\ncoordinators = [\"{}\"]\n[clusters.gone]\ncoordinators = [\"http://127.0.0.1:1\"]\n",
        cluster.address
    );
    configure(dir, &text);
    let has_leader = |arguments: &[&str]| {
        let output = dir.convoy(&[&["cluster", "status"], arguments].concat());
        assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
        output.stdout.starts_with("coordinator 1 is the leader")
    };
    assert!(has_leader(&[]));
    assert!(has_leader(&["--cluster", "here"]));
    let mut command = dir.command(&["ps"]);
    assert_eq!(
        CommandOutput::capture(command.env("CONVOY_CLUSTER", "here")).code,
        Some(0)
    );
    dir.assert_fails(
        &["ps", "--cluster", "hree"],
        2,
        &format!(
            "error: there is no cluster \"hree\" in {} [no-cluster]\n  hint: did you mean here?",
            dir.path().join("convoy/config.toml").display()
        ),
    );
}

#[test]
fn configuration_error_is_reported_with_its_line() {
    let location = TestDir::new();
    configure(&location, "default = \"lab\"\n\n[cluster.lab]\n");
    let output = location.convoy(&["ps"]);
    assert_eq!(output.code, Some(2), "{}", output.stderr);
    let location = "convoy/config.toml:3:2: cluster: unknown key; did you mean `clusters`?";
    assert!(output.stderr.contains(location), "{}", output.stderr);
}

#[test]
fn token_is_printed_alone_and_needs_the_key() {
    let dir = TestDir::new();
    let key = write_cluster_key(&dir);
    let output = dir.convoy(&["token", "--read-only", "--cluster-key", key]);
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    let parts: Vec<&str> = output.stdout.trim_end().split('.').collect();
    assert_eq!((parts.len(), parts[1]), (4, "read"), "{}", output.stdout);
    let output = dir.convoy(&["token"]);
    assert_eq!((output.code, output.stdout.as_str()), (Some(2), ""));
    assert!(output.stderr.contains("--cluster-key"), "{}", output.stderr);
}

#[test]
fn dashboard_prints_the_coordinator_url() {
    let cluster = TestCluster::start();
    let link = format!("{}/\n", cluster.address);
    assert_eq!(cluster.run_ok(&["dashboard", "--print"]), link);
}

#[test]
fn completions_include_subcommands() {
    for shell in ["bash", "zsh", "fish"] {
        let output = TestDir::new().convoy(&["completions", shell]);
        assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
        for command in ["describe", "completions", "transfer-leader"] {
            assert!(output.stdout.contains(command), "{shell} lacks {command}");
        }
    }
}

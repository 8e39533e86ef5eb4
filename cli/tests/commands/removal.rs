//! Tests of `convoy rm` and `convoy prune`, against a coordinator and on the folders of
//! `convoy run`.

use std::fs::{self, File};

use crate::cluster::TestCluster;
use crate::fixture::{CommandOutput, TestDir};

#[track_caller]
fn assert_fails(output: &CommandOutput, code: i32, expected: &str) {
    assert!(
        output.code == Some(code) && output.stderr.contains(expected),
        "{output:?}"
    );
}

fn is_removed(cluster: &TestCluster, job: &str) -> bool {
    let described = cluster.json(&["describe", job, "-o", "json"]);
    described["reason"]
        .as_str()
        .is_some_and(|reason| reason.ends_with("; removed"))
}

#[test]
fn nothing_is_removed_if_any_named_job_is_active_paused_or_unknown() {
    let cluster = TestCluster::start();
    cluster.submit_many(3);
    cluster.run_ok(&["cancel", "shapes-1"]);
    cluster.run_ok(&["pause", "shapes-3"]);
    for (job, expected) in [
        ("shapes-2", "`convoy cancel shapes-2`"),
        ("shapes-3", "job shapes-3 is paused"),
        ("other-9", "add --work-dir .convoy"),
    ] {
        assert_fails(&cluster.convoy(&["rm", "shapes-1", job]), 1, expected);
    }
    assert!(!is_removed(&cluster, "shapes-1"));
}

#[test]
fn prune_removes_old_ended_jobs_and_dry_run_removes_none() {
    let cluster = TestCluster::start();
    cluster.submit_many(2);
    cluster.run_ok(&["cancel", "shapes-1"]);
    cluster.run_ok(&["prune", "--older-than", "30d"]);
    cluster.run_ok(&["prune", "--older-than", "0s", "--dry-run"]);
    assert!(!is_removed(&cluster, "shapes-1"));
    cluster.run_ok(&["prune", "--older-than", "0s"]);
    assert!(is_removed(&cluster, "shapes-1") && !is_removed(&cluster, "shapes-2"));
    assert_fails(
        &cluster.convoy(&["resume", "shapes-1"]),
        1,
        "submit its spec again",
    );
    assert_fails(&cluster.convoy(&["prune", "--older-than", "30"]), 2, "unit");
    assert_fails(&cluster.convoy(&["prune"]), 2, "--older-than");
}

#[test]
fn unfinished_run_is_removed_only_with_the_flag_and_when_not_running() {
    let dir = TestDir::new();
    let folder = dir.path().join(".convoy/shapes-1");
    fs::create_dir_all(folder.join("coordinator")).unwrap();
    let lock = File::create(
        folder
            .join("coordinator")
            .join(convoy_coordinator::LOCK_FILE),
    )
    .unwrap();
    let local = |arguments: &[&str]| dir.convoy(&[arguments, &["--work-dir", ".convoy"]].concat());
    assert_fails(&local(&["rm", "shapes-1"]), 1, "add --unfinished");
    assert_fails(
        &local(&["prune", "--older-than", "0s"]),
        0,
        "skipped: job shapes-1 is unfinished",
    );
    lock.lock().unwrap();
    assert_fails(&local(&["rm", "shapes-1", "--unfinished"]), 1, "is running");
    lock.unlock().unwrap();
    assert_eq!(
        local(&["rm", "shapes-1", "--unfinished", "--dry-run"]).code,
        Some(0)
    );
    assert!(folder.join("coordinator").exists());
    assert_eq!(local(&["rm", "shapes-1", "--unfinished"]).code, Some(0));
    assert!(!folder.exists());
    assert_fails(&local(&["rm", "shapes-1"]), 1, "has no job shapes-1");
}

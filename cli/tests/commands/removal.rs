//! `convoy rm` and `convoy prune` against a coordinator, and on the folders of `convoy run`.

use std::fs::{self, File};

use crate::cluster::Cluster;
use crate::fixture::{Place, Ran};

#[track_caller]
fn assert_fails(ran: &Ran, code: i32, words: &str) {
    assert!(ran.code == Some(code) && ran.err.contains(words), "{ran:?}");
}

fn is_removed(cluster: &Cluster, job: &str) -> bool {
    let described = cluster.json(&["describe", job, "-o", "json"]);
    described["reason"]
        .as_str()
        .is_some_and(|reason| reason.ends_with("; removed"))
}

#[test]
fn nothing_is_removed_if_one_of_the_named_jobs_is_open_paused_or_unknown() {
    let cluster = Cluster::start();
    cluster.submit_many(3);
    cluster.says(&["cancel", "shapes-1"]);
    cluster.says(&["pause", "shapes-3"]);
    for (job, words) in [
        ("shapes-2", "`convoy cancel shapes-2`"),
        ("shapes-3", "job shapes-3 is paused"),
        ("other-9", "add --work-dir .convoy"),
    ] {
        assert_fails(&cluster.convoy(&["rm", "shapes-1", job]), 1, words);
    }
    assert!(!is_removed(&cluster, "shapes-1"));
}

#[test]
fn prune_takes_jobs_that_ended_long_enough_ago_and_a_dry_run_none() {
    let cluster = Cluster::start();
    cluster.submit_many(2);
    cluster.says(&["cancel", "shapes-1"]);
    cluster.says(&["prune", "--older-than", "30d"]);
    cluster.says(&["prune", "--older-than", "0s", "--dry-run"]);
    assert!(!is_removed(&cluster, "shapes-1"));
    cluster.says(&["prune", "--older-than", "0s"]);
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
fn agent_of_an_older_build_is_named_and_not_sent_what_it_does_not_know() {
    let cluster = Cluster::start();
    cluster.submit_many(1);
    cluster.says(&["cancel", "shapes-1"]);
    let _agent = cluster.agent("old", 1);
    let words = "node old keeps whatever it has of shapes-1: its agent is too old";
    assert_fails(&cluster.convoy(&["rm", "shapes-1"]), 1, words);
}

#[test]
fn run_is_refused_while_it_runs_and_given_up_only_when_asked() {
    let place = Place::new();
    let folder = place.path().join(".convoy/shapes-1");
    fs::create_dir_all(folder.join("coordinator")).unwrap();
    let lock = File::create(
        folder
            .join("coordinator")
            .join(convoy_coordinator::LOCK_FILE),
    )
    .unwrap();
    let local =
        |arguments: &[&str]| place.convoy(&[arguments, &["--work-dir", ".convoy"]].concat());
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

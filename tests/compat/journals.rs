//! Today's coordinator reports the same jobs from released journals, snapshots and backups.

use std::fs;
use std::path::Path;

use harness::coordinators::Coordinators;
use serde_json::{Value, json};

use crate::programs::{CURRENT, has_cluster_version_of};
use crate::release::{
    RELEASES, Release, assert_same_values, convoy_in, convoy_json, releases_since,
};

/// The first three are prose, and only a running agent reports which inputs it has.
const VARYING_FIELDS: [&str; 4] = ["reason", "diagnostic.headline", "warnings", "inputs.nodes"];

/// Fields of an unfinished job that come from its workers' latest reports, not from the journal.
const LIVE_FIELDS: [&str; 6] = [
    "step",
    "steps",
    "epoch",
    "epochs",
    "images_per_second",
    "loss",
];

/// The first release recorded no copy of a checkpoint on a single node. The migration adds it.
fn add_missing_copies(description: &mut Value) {
    let node = description["workers"][0]["node"].clone();
    for checkpoint in description["checkpoints"].as_array_mut().unwrap() {
        if checkpoint["copies"] == json!([]) {
            checkpoint["copies"] = json!([{"node": node, "folder": checkpoint["folder"]}]);
        }
    }
}

fn query(cluster: &Coordinators, command: &str) -> Value {
    let arguments = format!("{command} --coordinator {}", cluster.endpoint(1));
    convoy_json(cluster.folder(), &arguments)
}

fn wait_until_migrated(release: Release, cluster: &Coordinators) {
    harness::eventually("the coordinator leads", || {
        let log = cluster.log(1);
        assert!(!log.contains("error: "), "{release:?}: {log}");
        log.contains("Leader")
    });
    // Raising the cluster version migrates the state, for example the holders of checkpoints.
    harness::eventually("today's cluster version", || {
        has_cluster_version_of(&query(cluster, "cluster status"), &CURRENT)
    });
}

fn assert_reports_released_jobs(release: Release, cluster: &Coordinators) {
    wait_until_migrated(release, cluster);
    let mut exempt = VARYING_FIELDS.to_vec();
    if release == Release("45c628c") {
        // It reported the index of a finished job's last epoch; later releases report the count.
        exempt.extend(["jobs.epoch", "progress.epoch"]);
    }

    let mut description = release.json("describe.json");
    add_missing_copies(&mut description);
    let job = description["job"].as_str().unwrap();
    let path = format!("{} describe", release.0);
    assert_same_values(
        &path,
        &description,
        &query(cluster, &format!("describe {job}")),
        &exempt,
    );
    let flag = format!("--coordinator {}", cluster.endpoint(1));
    let audit = convoy_in(cluster.folder(), &format!("audit {job} {flag}"));
    assert!(audit.contains("exactly once"), "{release:?}: {audit}");

    let (released, current) = (release.json("ps.json"), query(cluster, "ps --all"));
    assert_same_values("ps", &released, &current, &["jobs"]);
    let path = format!("{} ps.jobs", release.0);
    for (index, job) in released["jobs"].as_array().unwrap().iter().enumerate() {
        let mut exempt = exempt.clone();
        if job["state"] != "finished" {
            exempt.extend(LIVE_FIELDS);
        }
        if job["state"] == "training" {
            // These change as soon as the coordinator notices that the workers are gone.
            exempt.extend(["state", "workers_live", "generation"]);
        }
        assert_same_values(&path, job, &current["jobs"][index], &exempt);
    }
}

/// Starts a coordinator on the `coordinator` folder in `stored`, under its original cluster name.
fn start_coordinator(stored: &Path) -> Coordinators {
    let mut cluster = Coordinators::prepare_single();
    fs::rename(stored.join("coordinator"), cluster.data_folder(1)).unwrap();
    let released = fs::read_to_string(stored.join("coordinator.toml")).unwrap();
    let name = released.lines().find(|line| line.starts_with("cluster ="));
    let config = fs::read_to_string(cluster.config_path(1)).unwrap();
    let config = config.replace("cluster = \"test\"", name.unwrap_or_default());
    fs::write(cluster.config_path(1), config).unwrap();
    cluster.restart(1);
    cluster
}

/// Starts a coordinator on the release's backup.
fn recover_coordinator(release: Release) -> Coordinators {
    let mut cluster = Coordinators::prepare_single();
    cluster.recover(1, &release.unpack().path().join("cluster.backup"));
    cluster
}

#[test]
fn released_journals_replay_to_the_same_jobs() {
    for release in RELEASES {
        assert_reports_released_jobs(release, &start_coordinator(release.unpack().path()));
    }
}

#[test]
fn released_backups_restore_the_same_jobs() {
    for release in releases_since("37a259b") {
        assert_reports_released_jobs(release, &recover_coordinator(release));
    }
}

#[test]
fn released_snapshot_loads_the_same_jobs() {
    let release = Release("37a259b");
    let cluster = start_coordinator(&release.unpack().path().join("recovered"));
    assert_reports_released_jobs(release, &cluster);
}

#[test]
fn released_journal_and_backup_keep_the_usage() {
    for release in releases_since("ef832ff") {
        let replayed = start_coordinator(release.unpack().path());
        for cluster in [replayed, recover_coordinator(release)] {
            wait_until_migrated(release, &cluster);
            // The period must include the day of the release, whenever this test runs.
            let usage = query(&cluster, "usage --since 36500d");
            let released = release.json("usage.json");
            assert_same_values("usage", &released, &usage, &["since_unix_ms"]);
        }
    }
}

#[test]
fn released_journal_and_backup_keep_the_finished_command() {
    let release = Release("ef832ff");
    let replayed = start_coordinator(release.unpack().path());
    for cluster in [replayed, recover_coordinator(release)] {
        wait_until_migrated(release, &cluster);
        let command = query(&cluster, "describe note-5");
        let released = release.json("command.json");
        assert_same_values("describe", &released, &command, &VARYING_FIELDS);
    }
}

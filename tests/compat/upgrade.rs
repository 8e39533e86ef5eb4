//! Upgrades a cluster of the last release, with TLS, users and running jobs, as the manual says.

use std::collections::BTreeMap;
use std::path::Path;
use std::{env, fs};

use harness::{Team, eventually};
use serde_json::Value;

use crate::programs::{CURRENT, RELEASED, has_cluster_version_of, libtorch_variable};
use crate::release::{read_json, repository};

const COORDINATORS: [u8; 3] = [1, 2, 3];
const NODES: [u8; 2] = [4, 5];
const ADMIN: u8 = 1;
const LAPTOP: u8 = 6;

/// Each node has room for a worker of the training job, and for a command.
const SLOTS: u8 = 2;
/// The nodes come first, so they have to wait for the coordinators.
const START_ORDER: [u8; 5] = [4, 5, 1, 2, 3];

/// The job must outlast the upgrade on any machine, so it never finishes. Its learning rate is
/// constant, so its weights after N epochs are those of a job with N epochs.
const EPOCHS: u32 = 100_000;
const STEPS_PER_EPOCH: u64 = 10;
const SETTINGS: &str = "--set schedule.name=constant --set data.augment.crop_padding=2 --set checkpoints.every_epochs=10";

fn count(list: &Value, key: &str, value: &str) -> usize {
    let items = list.as_array().into_iter().flatten();
    items.filter(|item| item[key] == value).count()
}

fn wait_for_members(team: &Team, nodes: usize) {
    eventually("all coordinators vote and all nodes are alive", || {
        let status = team.json(ADMIN, "convoy cluster status");
        count(&status["coordinators"], "standing", "voter") == COORDINATORS.len()
            && count(&team.json(ADMIN, "convoy nodes")["nodes"], "state", "alive") == nodes
    });
}

/// Waits until the workers of all nodes have trained another epoch together; returns their step.
fn wait_for_progress(team: &Team) -> u64 {
    let mut first = None;
    let mut step = 0;
    eventually("the job trains on all nodes", || {
        let job = &team.json(ADMIN, "convoy ps --all")["jobs"][0];
        assert_ne!(job["state"], "failed", "{job:#}");
        step = job["step"].as_u64().unwrap_or(0);
        job["workers_training"] == NODES.len()
            && step > *first.get_or_insert(step) + STEPS_PER_EPOCH
    });
    step
}

fn wait_for_cluster_version(team: &Team, programs: &Path) {
    eventually(
        &format!("the cluster version of {}", programs.display()),
        || has_cluster_version_of(&team.json(ADMIN, "convoy cluster status"), programs),
    );
}

/// Starts the cluster on the released programs; returns the command that runs on each host.
fn start_released_cluster(team: &mut Team) -> BTreeMap<u8, String> {
    team.variables.push(libtorch_variable());
    for host in 1..=LAPTOP {
        team.install(host, &RELEASED);
    }
    let mut commands = BTreeMap::from([(ADMIN, "convoy cluster init".to_owned())]);
    team.start(ADMIN, &commands[&ADMIN]);
    team.wait_for_line(ADMIN, "coordinator listens");
    for host in ADMIN + 1..LAPTOP {
        let join = if NODES.contains(&host) {
            let join = team.wait_for_line(ADMIN, ".node.");
            format!("{join} --name node-{host} --slots {SLOTS}")
        } else {
            team.wait_for_line(ADMIN, ".coordinator.")
        };
        team.start(host, &join);
        commands.insert(host, join);
    }
    wait_for_members(team, NODES.len());
    commands
}

/// Compares a checkpoint from after the upgrade with an undisturbed run on the released programs.
fn assert_same_weights_as_undisturbed(team: &Team) {
    let upgraded_step = wait_for_progress(team);
    let mut checkpoint = None;
    eventually("a checkpoint at the end of a later epoch", || {
        let job = team.json(ADMIN, "convoy describe tiny-1");
        let mut checkpoints = job["checkpoints"].as_array().into_iter().flatten();
        checkpoint = checkpoints.find_map(|checkpoint| {
            let step = checkpoint["step"].as_u64()?;
            let weights = checkpoint["weights_sha256"].as_str()?.to_owned();
            (step > upgraded_step && step % STEPS_PER_EPOCH == 0).then_some((step, weights))
        });
        checkpoint.is_some()
    });
    team.run(ADMIN, "convoy cancel tiny-1");
    let (step, weights) = checkpoint.unwrap();
    let epochs = format!("--set training.epochs={}", step / STEPS_PER_EPOCH);
    team.run(
        LAPTOP,
        &format!("convoy run tiny.toml --workers 1 --summary summary.json {SETTINGS} {epochs}"),
    );
    let summary = read_json(
        &team
            .network()
            .host(LAPTOP)
            .outer_folder()
            .join("summary.json"),
    );
    assert_eq!(summary["steps"], step);
    assert_eq!(summary["weights_sha256"], weights);
    println!("same weights after {step} steps: {weights}");
}

/// The command line of the manual's script, which calls the `convoy` in `programs`.
fn upgrade_script(programs: &Path, action: &str) -> String {
    let path = format!("{}:{}", programs.display(), env::var("PATH").unwrap());
    let script = repository().join("deploy/upgrade.py");
    format!(
        "/usr/bin/env PATH={path} python3 {} {action}",
        script.display()
    )
}

fn state(team: &Team, job: &str) -> Value {
    team.json(ADMIN, &format!("convoy describe {job}"))["state"].clone()
}

/// Submits the training job `tiny-1`, the job `tiny-2` that its owner pauses, and the command
/// `waits-3`, which can't be paused and ends once `gate` exists.
fn submit_jobs(team: &Team, gate: &Path) {
    let home = team.network().host(LAPTOP).outer_folder();
    harness::write_dataset(&home.join("data"), harness::IMAGES);
    fs::write(home.join("tiny.toml"), harness::spec(EPOCHS)).unwrap();
    team.run(
        LAPTOP,
        &format!("convoy submit tiny.toml --workers 2 {SETTINGS}"),
    );
    wait_for_progress(team);
    team.run(LAPTOP, "convoy submit tiny.toml --workers 1");
    team.run(LAPTOP, "convoy pause tiny-2");
    eventually("the second job is paused", || {
        state(team, "tiny-2") == "paused"
    });

    let folder = gate.parent().unwrap();
    let script = format!("until [ -e {} ]; do sleep 0.1; done", gate.display());
    fs::write(folder.join("waits.sh"), script).unwrap();
    let convoy = format!(
        "/usr/bin/env -C {} {}/convoy",
        folder.display(),
        RELEASED.display()
    );
    team.run(
        ADMIN,
        &format!("{convoy} exec --detach --name waits -- sh waits.sh"),
    );
    eventually("the command runs", || state(team, "waits-3") == "running");
}

/// Returns the step after which the training job was paused.
fn pause_jobs(team: &Team, gate: &Path) -> u64 {
    let line = upgrade_script(&RELEASED, "pause");
    let mut script = team.command(ADMIN, &line).spawn().unwrap();
    eventually("the training job is paused", || {
        state(team, "tiny-1") == "paused"
    });
    assert_eq!(state(team, "waits-3"), "running");
    assert_eq!(script.try_wait().unwrap(), None);

    fs::write(gate, "").unwrap();
    assert!(script.wait().unwrap().success());
    assert_eq!(state(team, "waits-3"), "finished");
    team.json(ADMIN, "convoy ps")["jobs"][0]["step"]
        .as_u64()
        .unwrap()
}

fn upgrade_hosts(team: &mut Team, commands: &BTreeMap<u8, String>) {
    for host in START_ORDER {
        team.stop(host);
    }
    for host in START_ORDER {
        team.install(host, &CURRENT);
        team.start(host, &commands[&host]);
    }
    wait_for_members(team, NODES.len());
    wait_for_cluster_version(team, &CURRENT);
}

#[test]
#[ignore = "builds the last release"]
fn long_upgrade_keeps_the_steps_the_weights_and_the_tokens() {
    let Some(mut team) = Team::new(LAPTOP) else {
        return;
    };
    let commands = start_released_cluster(&mut team);
    let join = team.run(ADMIN, "convoy cluster token node");
    let login = team.run(ADMIN, "convoy user add ada");
    let revoked_login = team.run(ADMIN, "convoy user add bob");
    team.run(ADMIN, "convoy user revoke bob");
    team.run(LAPTOP, &login);
    let gate_folder = tempfile::tempdir().unwrap();
    let gate = gate_folder.path().join("open");
    submit_jobs(&team, &gate);

    let paused_step = pause_jobs(&team, &gate);
    upgrade_hosts(&mut team, &commands);
    let resumed = team.run(ADMIN, &upgrade_script(&CURRENT, "resume"));
    let resumed = resumed.replace(',', "");
    assert!(
        resumed.contains(&format!("tiny-1 from step {paused_step}")),
        "{resumed}"
    );
    assert_eq!(state(&team, "tiny-2"), "paused");
    assert_same_weights_as_undisturbed(&team);

    // The laptop comes last, and first uses the login that the released client stored.
    team.install(LAPTOP, &CURRENT);
    let audit = team.run(LAPTOP, "convoy audit tiny-1");
    assert!(audit.contains("exactly once"), "{audit}");
    assert_eq!(team.json(LAPTOP, "convoy describe tiny-1")["owner"], "ada");
    let error = team.try_run(LAPTOP, &revoked_login).unwrap_err();
    assert!(error.contains("revoked"), "{error}");
    team.run(LAPTOP, &login);
    let error = team.try_run(LAPTOP, "convoy drain node-4").unwrap_err();
    assert!(error.contains("role admin"), "{error}");
    team.start(LAPTOP, &format!("{join} --name laptop --slots 1"));
    wait_for_members(&team, NODES.len() + 1);
}

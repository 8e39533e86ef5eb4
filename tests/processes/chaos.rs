//! Kills coordinators at random while clients read and write. No acknowledged write may be lost or
//! applied twice, and the history must be linearizable.
//!
//! `CONVOY_CHAOS_SEED=N` repeats a sequence of faults, and `CONVOY_CHAOS_ROUNDS=N` sets the number
//! of rounds. Timing between processes is not reproducible.

mod clients;

mod history;
mod rounds;

use std::fs;

use harness::random::{Random, env_number, new_seed};

use crate::cluster::Cluster;
use clients::{Client, SharedState};
use rounds::Rounds;

const SEED_VARIABLE: &str = "CONVOY_CHAOS_SEED";
const ROUNDS_VARIABLE: &str = "CONVOY_CHAOS_ROUNDS";

const DEFAULT_ROUNDS: u64 = 15;
/// The rounds of each of the two slow tests. They run at the same time, and each draws a seed.
const LONG_ROUNDS: u64 = 500;

/// Writes before and after the backup, in the test that rolls the cluster back.
const ROLLBACK_WRITES: u64 = 20;

#[test]
fn killed_coordinators_neither_lose_nor_repeat_writes() {
    run_rounds(env_number(ROUNDS_VARIABLE).unwrap_or(DEFAULT_ROUNDS));
}

#[test]
#[ignore = "a quarter of an hour"]
fn long_coordinators_that_are_killed_500_times_lose_nothing() {
    run_rounds(LONG_ROUNDS);
}

#[test]
#[ignore = "a quarter of an hour"]
fn long_coordinators_that_are_killed_another_500_times_lose_nothing() {
    run_rounds(LONG_ROUNDS);
}

fn run_rounds(rounds: u64) {
    let seed = env_number(SEED_VARIABLE).unwrap_or_else(new_seed);
    println!("{rounds} rounds of seed {seed}: {SEED_VARIABLE}={seed} draws them again");
    let mut cluster = Cluster::start();
    let mut runner = Rounds::new(&mut cluster, seed);
    for number in 0..rounds {
        runner.run(number);
    }
    let stats = runner.finish();
    println!("{stats:?}");
    assert!(
        stats.responses >= rounds * rounds::MIN_RESPONSES_PER_ROUND,
        "{stats:?}: too few commands for {rounds} rounds"
    );
    assert!(
        stats.unknown_outcomes > 0 && stats.reads > 0 && stats.submissions > 0,
        "{stats:?}: something was not tried"
    );
}

/// Proves that the checker can fail, by rolling all coordinators back past acknowledged writes.
#[test]
fn checker_detects_lost_writes() {
    let mut cluster = Cluster::start();
    let shared = SharedState::new(cluster.submit("notes"));
    let mut client = Client::new(1, cluster.client(), Random::new(1), &shared);
    cluster.block_on(async { client.write_times(ROLLBACK_WRITES).await });
    cluster.kill_all();
    for id in cluster.coordinators.ids() {
        copy_folder(
            &cluster.coordinators.data_folder(id),
            &backup_folder(&cluster, id),
        );
    }
    cluster.restart_all();
    cluster.block_on(async { client.write_times(ROLLBACK_WRITES).await });
    cluster.kill_all();
    for id in cluster.coordinators.ids() {
        let data = cluster.coordinators.data_folder(id);
        fs::remove_dir_all(&data).unwrap();
        fs::rename(backup_folder(&cluster, id), data).unwrap();
    }
    cluster.restart_all();
    cluster.block_on(async { client.read().await });
    let result = client.take_history().check(&Default::default());
    let violation = result.unwrap_err();
    assert!(violation.contains("no order explains"), "{violation}");
}

fn backup_folder(cluster: &Cluster, id: u64) -> std::path::PathBuf {
    cluster.coordinators.data_folder(id).with_extension("older")
}

fn copy_folder(from: &std::path::Path, to: &std::path::Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

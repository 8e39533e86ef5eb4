//! A cluster that lost its majority is recovered from a survivor or from a backup, and the old
//! coordinators stay out of it.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Output;

use convoy_client::{Caller, CoordinatorsClient, Endpoints, JobsClient};
use convoy_common::ids::JobId;
use convoy_proto::v1;
use harness::{Bench, convoy, files_below, signal};

use crate::ENDLESS;
use crate::cluster::Cluster;
use crate::disturbed_job::{STEPS_PER_EPOCH, Shape, Training, lives, state_sha256};
use crate::leaders::{spec, start_agent, step};
use crate::repeated_ids::{contents, final_folder, finished};

fn try_backup(cluster: &Cluster, file: &Path, more: &[&str]) -> Output {
    let mut command = convoy();
    command.args(["cluster", "backup"]).arg(file).args(more);
    command.args(["--coordinators", &cluster.coordinators.endpoints()]);
    command.output().unwrap()
}

fn backup(cluster: &Cluster) -> PathBuf {
    let file = cluster.coordinators.folder().join("cluster.backup");
    let saved = try_backup(cluster, &file, &[]);
    assert!(saved.status.success(), "{saved:?}");
    file
}

/// Kills all coordinators, and moves the data folder of one aside.
fn lose_all(cluster: &mut Cluster, id: u64) -> PathBuf {
    cluster.kill_all();
    let data = cluster.coordinators.data(id);
    let aside = data.with_extension("old");
    let _ = fs::remove_dir_all(&aside);
    fs::rename(data, &aside).unwrap();
    aside
}

fn caller_of(cluster: &Cluster, ids: &[u64]) -> Caller {
    let endpoint = |id: &u64| cluster.coordinators.endpoint(*id).parse().unwrap();
    Caller::new(Endpoints::new(ids.iter().map(endpoint)).unwrap())
}

fn restorations(cluster: &Cluster, job: &JobId) -> Vec<u64> {
    let ledger = cluster.wait_on(cluster.client().ledger(job)).unwrap();
    let generations = ledger.generations.into_iter();
    let restored = generations.filter(|generation| generation.restored.is_some());
    restored.map(|generation| generation.start_step).collect()
}

fn tiny_1() -> JobId {
    JobId::try_from("tiny-1".to_owned()).unwrap()
}

#[test]
fn job_ends_with_the_same_bits_on_a_cluster_that_is_recovered_from_a_survivor() {
    let mut training = Training::start_apart(Shape::new(2, 5));
    let cluster = &mut training.cluster;
    // The leader has every record, so that the audit is complete.
    let survivor = cluster.leader();
    let aside = lose_all(cluster, survivor);
    cluster.coordinators.recover(survivor, &aside);
    training.until("the job to train again", |view| {
        (view.generation > 1_000 && step(view) > 0).then_some(())
    });
    let restored = restorations(&training.cluster, &tiny_1());
    assert!(matches!(restored[..], [start] if start > 0), "{restored:?}");
    training.finish(&[]);
}

#[test]
fn job_continues_from_its_newest_checkpoint_when_those_of_the_backup_are_pruned() {
    let shape = Shape::new(1, 5);
    let mut training = Training::start_alone(shape);
    training.until("a checkpoint", |view| view.checkpoints.first().map(drop));
    // The job waits, so that it has epochs left however slow the backup is.
    training.order(&["pause", "tiny-1"]);
    let known = training.until("the pause", |view| {
        (view.state() == v1::JobState::Paused).then(|| final_folder(view))
    });
    let file = backup(&training.cluster);
    training.order(&["resume", "tiny-1"]);
    let reached = training.until("the backup's checkpoint to be pruned", |view| {
        let mut newest_first = view.checkpoints.iter().rev();
        let before_newest = newest_first.nth(1).filter(|_| !known.exists());
        before_newest.map(|checkpoint| checkpoint.step)
    });
    lose_all(&mut training.cluster, 1);
    training.cluster.coordinators.recover(1, &file);
    training.order(&["resume", "tiny-1"]);

    let view = finished(&training.cluster, &tiny_1());
    let restored = restorations(&training.cluster, &tiny_1());
    assert!(
        matches!(restored[..], [start] if start >= reached),
        "{restored:?}"
    );
    assert_eq!(state_sha256(&final_folder(&view)), shape.undisturbed());
    let last = view.evaluations.last().unwrap();
    assert_eq!(last.step, u64::from(shape.epochs) * STEPS_PER_EPOCH);
}

#[test]
fn models_that_were_finished_after_the_backup_outlive_each_recovery_from_it() {
    let (mut cluster, bench) = (Cluster::start(), Bench::new());
    let submit = |cluster: &Cluster, epochs| {
        let job = cluster.wait_on(cluster.client().submit(spec(&bench, epochs), 1));
        job.unwrap()
    };
    // Without a node it is still waiting in the backup.
    let waiting = submit(&cluster, 1);
    let file = backup(&cluster);
    let agent = start_agent(&cluster, &bench, 2);
    let mut models = Vec::new();
    let mut ids = Vec::new();
    for epochs in 2..=4 {
        let later = submit(&cluster, epochs);
        let views = [&waiting, &later].map(|job| finished(&cluster, job));
        for (folder, before) in &models {
            let after = contents(std::slice::from_ref(folder));
            assert!(after == *before, "{} changed", folder.display());
        }
        for view in views {
            let folder = final_folder(&view).parent().unwrap().to_owned();
            state_sha256(&folder);
            models.push((folder.clone(), contents(&[folder])));
        }
        ids.push(later.to_string());
        if epochs < 4 {
            lose_all(&mut cluster, 1);
            cluster.coordinators.recover(1, &file);
        }
    }
    assert_eq!(ids, ["tiny-2", "tiny-1002", "tiny-1002"]);
    drop(agent);
}

#[test]
fn job_that_finished_after_the_backup_finishes_again_without_training() {
    let shape = Shape::new(1, 5);
    let mut training = Training::start_alone(shape);
    training.order(&["pause", "tiny-1"]);
    let file = backup(&training.cluster);
    training.order(&["resume", "tiny-1"]);
    let model = [final_folder(&finished(&training.cluster, &tiny_1()))];
    let before = contents(&model);
    lose_all(&mut training.cluster, 1);
    training.cluster.coordinators.recover(1, &file);
    training.order(&["resume", "tiny-1"]);

    let view = finished(&training.cluster, &tiny_1());
    let steps = u64::from(shape.epochs) * STEPS_PER_EPOCH;
    assert_eq!(restorations(&training.cluster, &tiny_1()), [steps]);
    assert_eq!(view.evaluations.last().unwrap().step, steps);
    assert_eq!(final_folder(&view), model[0]);
    let after = contents(&model);
    assert!(before.iter().all(|(file, bytes)| after[file] == *bytes));

    let endpoints = training.cluster.coordinators.endpoints();
    let arguments = [
        "audit",
        "tiny-1",
        "-o",
        "json",
        "--coordinators",
        &endpoints,
    ];
    let output = convoy().args(arguments).output().unwrap();
    let audit: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let verdict = audit["verdict"].as_str().unwrap();
    assert!(
        verdict.starts_with("not proven: the records of"),
        "{audit:#}"
    );
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn old_coordinators_reach_neither_the_recovered_ones_nor_their_agents_and_workers() {
    let (mut cluster, bench) = (Cluster::start(), Bench::new());
    let job = cluster.wait_on(cluster.client().submit(spec(&bench, ENDLESS), 1));
    let job = job.unwrap();
    cluster.all_caught_up();
    let aside = lose_all(&mut cluster, 1);
    cluster.coordinators.recover(1, &aside);
    let agent = start_agent(&cluster, &bench, 1);
    let new = JobsClient::new(caller_of(&cluster, &[1]));
    let trains = |cluster: &Cluster, past: u64| {
        cluster.eventually("steps on the new cluster", || {
            let view = cluster.wait_on(new.describe(&job)).unwrap();
            Some((step(&view), lives(&view).pop()?)).filter(|(step, _)| *step > past)
        })
    };
    trains(&cluster, 0);

    // A majority of the old cluster returns. It has the same job, and takes 1 for its member.
    cluster.coordinators.restart(2);
    cluster.coordinators.restart(3);
    let old = JobsClient::new(caller_of(&cluster, &[2, 3]));
    let term = cluster.status(1).unwrap().term;
    let old_says = |cluster: &Cluster, words: &str| {
        let logs = [2, 3].map(|id| cluster.coordinators.log(id));
        logs.concat().matches(words).count()
    };
    cluster.eventually("the old leader to be refused", || {
        (old_says(&cluster, "the name of the cluster differs") > 0).then_some(())
    });
    cluster.wait_on(old.describe(&job)).unwrap();
    assert_eq!(cluster.status(1).unwrap().term, term);

    // While the new one is away, the old leader is the only one that agent and worker can find.
    let (reached, worker) = trains(&cluster, 0);
    cluster.coordinators.kill(&[1]);
    cluster.eventually("the worker to be refused by the old leader", || {
        (old_says(&cluster, "worker refused") > 0).then_some(())
    });
    cluster.coordinators.restart(1);
    let restarted = trains(&cluster, reached).0;
    assert_eq!(trains(&cluster, restarted).1, worker);

    cluster.coordinators.kill(&[1]);
    signal(agent.pid(), "KILL");
    agent.wait();
    let refusals = old_says(&cluster, "recovered to replace this one");
    let _agent = start_agent(&cluster, &bench, 1);
    cluster.eventually("the restarted agent to meet the old leader", || {
        (old_says(&cluster, "recovered to replace this one") > refusals).then_some(())
    });
    assert_eq!(cluster.wait_on(old.list_nodes()).unwrap(), []);
    cluster.coordinators.restart(1);
    cluster.eventually("the agent to return to the new cluster", || {
        let view = cluster.wait_on(new.describe(&job)).unwrap();
        lives(&view).pop().filter(|life| *life != worker)
    });
}

#[test]
fn recovered_cluster_grows_to_three_and_outlives_the_one_that_it_began_with() {
    let mut cluster = Cluster::start();
    let job = cluster.submit("kept");
    cluster.all_caught_up();
    // Two are lost, and the survivor still answers.
    cluster.coordinators.kill(&[2, 3]);
    let file = cluster.coordinators.folder().join("stale.backup");
    let saved = try_backup(&cluster, &file, &["--stale"]);
    assert!(saved.status.success(), "{saved:?}");
    lose_all(&mut cluster, 1);
    cluster.coordinators.recover(1, &file);

    let caller = caller_of(&cluster, &[1, 2, 4]);
    let members = CoordinatorsClient::new(caller.clone());
    // An id of the old cluster is free in the new one.
    fs::remove_dir_all(cluster.coordinators.data(2)).unwrap();
    for id in [2, 4] {
        cluster.coordinators.join(id);
        let address = cluster.coordinators.endpoint(id).parse().unwrap();
        cluster.eventually("the change of members before to end", || {
            cluster.wait_on(members.add(id, &address)).ok()
        });
    }
    cluster.eventually("three voters", || {
        let members = cluster.wait_on(members.status()).ok()?.members.into_iter();
        let voters = members.filter(|one| one.standing() == v1::CoordinatorStanding::Voter);
        (voters.count() == 3).then_some(())
    });
    let jobs = JobsClient::new(caller);
    let submit = |cluster: &Cluster| cluster.wait_on(jobs.submit(crate::cluster::spec("new"), 1));
    submit(&cluster).unwrap();
    cluster.coordinators.kill(&[1]);
    cluster.wait_on(jobs.describe(&job)).unwrap();
    assert_eq!(submit(&cluster).unwrap().as_str(), "new-1003");
}

#[test]
fn recovery_names_what_is_wrong_with_its_source_or_target_and_writes_nothing() {
    let mut cluster = Cluster::start();
    cluster.submit("kept");
    let file = backup(&cluster);
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o077, 0);
    let refused = |cluster: &Cluster, source: &Path, words: &str| {
        let before = files_below(&cluster.coordinators.data(1));
        let tried = cluster.coordinators.try_recover(1, source);
        let said = String::from_utf8_lossy(&tried.stderr);
        assert!(!tried.status.success() && said.contains(words), "{said}");
        assert_eq!(files_below(&cluster.coordinators.data(1)), before);
    };
    cluster.coordinators.kill(&[1]);
    refused(&cluster, &file, "is not empty");
    fs::remove_dir_all(cluster.coordinators.data(1)).unwrap();
    let running = cluster.coordinators.pid(2).to_string();
    refused(&cluster, &cluster.coordinators.data(2), &running);

    let bytes = fs::read(&file).unwrap();
    let mut changed = bytes.clone();
    changed[bytes.len() / 2] ^= 1;
    let damaged = file.with_extension("damaged");
    for (content, words) in [
        (&changed[..], "does not match its checksum"),
        (&bytes[..bytes.len() - 1], "and its header says"),
        (&[], "truncated"),
        (b"id = 1", "no backup"),
    ] {
        fs::write(&damaged, content).unwrap();
        refused(&cluster, &damaged, words);
    }

    cluster.kill_all();
    assert!(!try_backup(&cluster, &file, &[]).status.success());
    assert!(
        fs::read(&file).unwrap() == bytes,
        "the older backup is lost"
    );
    assert!(cluster.coordinators.try_recover(1, &file).status.success());
    let (status, said) = cluster.coordinators.ends(1, &[]);
    let cure = "set cluster = \"test-recovered-";
    assert!(!status.success() && said.contains(cure), "{said}");
}

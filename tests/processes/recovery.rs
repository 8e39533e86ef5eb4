//! Disaster recovery: a cluster that lost its quorum is rebuilt from a surviving coordinator or a
//! backup, and the old coordinators are fenced off.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Output;

use convoy_client::{Caller, CoordinatorsClient, Endpoints, JobsClient};
use convoy_common::ids::JobId;
use convoy_proto::v1;
use harness::{TestBench, convoy, files_below, signal};

use crate::ENDLESS_EPOCHS;
use crate::cluster::Cluster;
use crate::job_fixture::{JobShape, STEPS_PER_EPOCH, TrainingJob, state_sha256, worker_processes};
use crate::leaders::{completed_steps, spec, start_agent};
use crate::repeated_ids::{contents, newest_checkpoint_folder, wait_until_finished};

fn try_backup(cluster: &Cluster, file: &Path, extra_args: &[&str]) -> Output {
    let mut command = convoy();
    command
        .args(["cluster", "backup"])
        .arg(file)
        .args(extra_args);
    command.args(["--coordinators", &cluster.coordinators.endpoints()]);
    command.output().unwrap()
}

fn backup(cluster: &Cluster) -> PathBuf {
    let file = cluster.coordinators.folder().join("cluster.backup");
    let output = try_backup(cluster, &file, &[]);
    assert!(output.status.success(), "{output:?}");
    file
}

/// Kills all coordinators, and renames the data folder of `id`. Returns its new path.
fn kill_all_and_move_data(cluster: &mut Cluster, id: u64) -> PathBuf {
    cluster.kill_all();
    let data = cluster.coordinators.data_folder(id);
    let old_data = data.with_extension("old");
    let _ = fs::remove_dir_all(&old_data);
    fs::rename(data, &old_data).unwrap();
    old_data
}

fn caller_for(cluster: &Cluster, ids: &[u64]) -> Caller {
    let endpoint = |id: &u64| cluster.coordinators.endpoint(*id).parse().unwrap();
    Caller::new(Endpoints::new(ids.iter().map(endpoint)).unwrap())
}

fn restored_steps(cluster: &Cluster, job: &JobId) -> Vec<u64> {
    let ledger = cluster.block_on(cluster.client().ledger(job)).unwrap();
    let generations = ledger.generations.into_iter();
    let restored = generations.filter(|generation| generation.restored.is_some());
    restored.map(|generation| generation.start_step).collect()
}

fn tiny_1() -> JobId {
    JobId::try_from("tiny-1".to_owned()).unwrap()
}

#[test]
fn job_is_bit_identical_after_recovery_from_a_survivor() {
    let mut training = TrainingJob::start_on_separate_nodes(JobShape::new(2, 5));
    let cluster = &mut training.cluster;
    // Recover from the leader: it has every record, so the audit will be complete.
    let survivor = cluster.leader();
    let old_data = kill_all_and_move_data(cluster, survivor);
    cluster.coordinators.recover(survivor, &old_data);
    training.wait_until("the job to train again", |view| {
        // Recovery skips 1,000 generation numbers.
        (view.generation > 1_000 && completed_steps(view) > 0).then_some(())
    });
    let restored = restored_steps(&training.cluster, &tiny_1());
    assert!(matches!(restored[..], [start] if start > 0), "{restored:?}");
    training.finish(&[]);
}

#[test]
#[ignore = "over ten seconds"]
fn long_job_continues_from_its_newest_checkpoint_when_those_of_the_backup_are_pruned() {
    let shape = JobShape::new(1, 5);
    // A slow disk makes the job skip checkpoints, but never the next one or the final one.
    let mut training = TrainingJob::start_with(shape, |spec| spec.checkpoints.keep_last = 2);
    // Pause the job, so that it cannot finish during a slow backup.
    training.run_cli(&["pause", "tiny-1"]);
    let backed_up_checkpoint = training.wait_until("the pause", |view| {
        (view.state() == v1::JobState::Paused).then(|| newest_checkpoint_folder(view))
    });
    let file = backup(&training.cluster);
    training.run_cli(&["resume", "tiny-1"]);
    let cluster = &training.cluster;
    let reached_step = cluster.eventually("the backup's checkpoint to be pruned", || {
        let view = training.view();
        let mut newest_first = view.checkpoints.iter().rev();
        let before_newest = newest_first
            .nth(1)
            .filter(|_| !backed_up_checkpoint.exists());
        before_newest.map(|checkpoint| checkpoint.step)
    });
    kill_all_and_move_data(&mut training.cluster, 1);
    training.cluster.coordinators.recover(1, &file);
    training.run_cli(&["resume", "tiny-1"]);

    let view = wait_until_finished(&training.cluster, &tiny_1());
    let restored = restored_steps(&training.cluster, &tiny_1());
    assert!(
        matches!(restored[..], [start] if start >= reached_step),
        "{restored:?}"
    );
    assert_eq!(
        state_sha256(&newest_checkpoint_folder(&view)),
        shape.reference_digest()
    );
    let last = view.evaluations.last().unwrap();
    assert_eq!(last.step, u64::from(shape.epochs) * STEPS_PER_EPOCH);
}

#[test]
#[ignore = "over ten seconds"]
fn long_checkpoint_that_a_job_continues_from_is_not_written_again() {
    let shape = JobShape::new(1, 5);
    let mut training = TrainingJob::start_with(shape, |spec| spec.checkpoints.keep_last = 16);
    training.wait_until("a checkpoint", |view| view.checkpoints.first().map(drop));
    training.cut_power();
    let view = wait_until_finished(&training.cluster, &tiny_1());
    let restored = restored_steps(&training.cluster, &tiny_1());
    let mut checkpoints = view.checkpoints.iter();
    let checkpoint = checkpoints.find(|checkpoint| restored == [checkpoint.step]);
    let files = files_below(Path::new(&checkpoint.unwrap().folder));
    assert_eq!(files.len(), 2, "a manifest and one slice: {files:?}");
}

#[test]
fn models_finished_after_the_backup_survive_repeated_recovery() {
    let (mut cluster, bench) = (Cluster::start(), TestBench::new());
    let submit = |cluster: &Cluster, epochs| {
        let job = cluster.block_on(cluster.client().submit(spec(&bench, epochs), 1));
        job.unwrap()
    };
    // There is no node yet, so the backup has this job as queued.
    let queued_job = submit(&cluster, 1);
    let file = backup(&cluster);
    let agent = start_agent(&cluster, &bench, 2);
    let mut models = Vec::new();
    let mut ids = Vec::new();
    for epochs in 2..=4 {
        let later_job = submit(&cluster, epochs);
        let views = [&queued_job, &later_job].map(|job| wait_until_finished(&cluster, job));
        for (folder, before) in &models {
            let after = contents(std::slice::from_ref(folder));
            assert!(after == *before, "{} changed", folder.display());
        }
        for view in views {
            let folder = newest_checkpoint_folder(&view).parent().unwrap().to_owned();
            state_sha256(&folder);
            models.push((folder.clone(), contents(&[folder])));
        }
        ids.push(later_job.to_string());
        if epochs < 4 {
            kill_all_and_move_data(&mut cluster, 1);
            cluster.coordinators.recover(1, &file);
        }
    }
    assert_eq!(ids, ["tiny-2", "tiny-1002", "tiny-1002"]);
    drop(agent);
}

#[test]
#[ignore = "over ten seconds"]
fn long_job_that_finished_after_the_backup_finishes_again_without_training() {
    let shape = JobShape::new(1, 5);
    let mut training = TrainingJob::start_with_private_folders(shape);
    training.run_cli(&["pause", "tiny-1"]);
    let file = backup(&training.cluster);
    training.run_cli(&["resume", "tiny-1"]);
    let model = [newest_checkpoint_folder(&wait_until_finished(
        &training.cluster,
        &tiny_1(),
    ))];
    let before = contents(&model);
    kill_all_and_move_data(&mut training.cluster, 1);
    training.cluster.coordinators.recover(1, &file);
    training.run_cli(&["resume", "tiny-1"]);

    let view = wait_until_finished(&training.cluster, &tiny_1());
    let steps = u64::from(shape.epochs) * STEPS_PER_EPOCH;
    assert_eq!(restored_steps(&training.cluster, &tiny_1()), [steps]);
    assert_eq!(view.evaluations.last().unwrap().step, steps);
    assert_eq!(newest_checkpoint_folder(&view), model[0]);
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
fn old_coordinators_are_fenced_from_the_recovered_cluster_and_its_nodes() {
    let (mut cluster, bench) = (Cluster::start(), TestBench::new());
    let job = cluster.block_on(cluster.client().submit(spec(&bench, ENDLESS_EPOCHS), 1));
    let job = job.unwrap();
    cluster.wait_until_caught_up();
    let old_data = kill_all_and_move_data(&mut cluster, 1);
    cluster.coordinators.recover(1, &old_data);
    let agent = start_agent(&cluster, &bench, 1);
    let new_client = JobsClient::new(caller_for(&cluster, &[1]));
    let wait_for_training = |cluster: &Cluster, after_step: u64| {
        cluster.eventually("steps on the new cluster", || {
            let view = cluster.block_on(new_client.describe(&job)).unwrap();
            Some((completed_steps(&view), worker_processes(&view).pop()?))
                .filter(|(step, _)| *step > after_step)
        })
    };
    wait_for_training(&cluster, 0);

    // A majority of the old cluster returns. It has the same job, and still considers coordinator 1
    // a member.
    cluster.coordinators.restart(2);
    cluster.coordinators.restart(3);
    let old_client = JobsClient::new(caller_for(&cluster, &[2, 3]));
    let term = cluster.status(1).unwrap().term;
    let count_in_old_logs = |cluster: &Cluster, phrase: &str| {
        let logs = [2, 3].map(|id| cluster.coordinators.log(id));
        logs.concat().matches(phrase).count()
    };
    cluster.eventually("the old leader to be refused", || {
        (count_in_old_logs(&cluster, "cluster name mismatch") > 0).then_some(())
    });
    cluster.block_on(old_client.describe(&job)).unwrap();
    assert_eq!(cluster.status(1).unwrap().term, term);

    // While the recovered coordinator is down, the agent and worker can reach only the old leader.
    let (reached_step, worker) = wait_for_training(&cluster, 0);
    cluster.coordinators.kill(&[1]);
    cluster.eventually("the worker to be refused by the old leader", || {
        (count_in_old_logs(&cluster, "rejected a worker's connection") > 0).then_some(())
    });
    cluster.coordinators.restart(1);
    let restarted = wait_for_training(&cluster, reached_step).0;
    assert_eq!(wait_for_training(&cluster, restarted).1, worker);

    cluster.coordinators.kill(&[1]);
    signal(agent.pid(), "KILL");
    agent.wait();
    let rejections = count_in_old_logs(&cluster, "by a recovered cluster");
    let _agent = start_agent(&cluster, &bench, 1);
    cluster.eventually("the restarted agent to meet the old leader", || {
        (count_in_old_logs(&cluster, "by a recovered cluster") > rejections).then_some(())
    });
    assert_eq!(cluster.block_on(old_client.list_nodes()).unwrap(), []);
    cluster.coordinators.restart(1);
    cluster.eventually("the agent to return to the new cluster", || {
        let view = cluster.block_on(new_client.describe(&job)).unwrap();
        worker_processes(&view)
            .pop()
            .filter(|process| *process != worker)
    });
}

#[test]
fn recovered_cluster_grows_to_three_and_survives_losing_its_first_member() {
    let mut cluster = Cluster::start();
    let job = cluster.submit("kept");
    cluster.wait_until_caught_up();
    // Even without a quorum, the survivor serves a stale backup.
    cluster.coordinators.kill(&[2, 3]);
    let file = cluster.coordinators.folder().join("stale.backup");
    let output = try_backup(&cluster, &file, &["--stale"]);
    assert!(output.status.success(), "{output:?}");
    kill_all_and_move_data(&mut cluster, 1);
    cluster.coordinators.recover(1, &file);

    let caller = caller_for(&cluster, &[1, 2, 4]);
    let members = CoordinatorsClient::new(caller.clone());
    // The new cluster can reuse a coordinator id from the old one.
    fs::remove_dir_all(cluster.coordinators.data_folder(2)).unwrap();
    for id in [2, 4] {
        cluster.coordinators.join(id);
        let address = cluster.coordinators.endpoint(id).parse().unwrap();
        cluster.eventually("the change of members before to end", || {
            cluster.block_on(members.add(id, &address)).ok()
        });
    }
    cluster.eventually("three voters", || {
        let members = cluster.block_on(members.status()).ok()?.members.into_iter();
        let voters = members.filter(|member| member.standing() == v1::CoordinatorStanding::Voter);
        (voters.count() == 3).then_some(())
    });
    let jobs = JobsClient::new(caller);
    let submit = |cluster: &Cluster| cluster.block_on(jobs.submit(crate::cluster::spec("new"), 1));
    submit(&cluster).unwrap();
    cluster.coordinators.kill(&[1]);
    cluster.block_on(jobs.describe(&job)).unwrap();
    assert_eq!(submit(&cluster).unwrap().as_str(), "new-1003");
}

#[test]
fn recovery_with_an_invalid_source_or_target_fails_and_writes_nothing() {
    let mut cluster = Cluster::start();
    cluster.submit("kept");
    let file = backup(&cluster);
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o077, 0);
    let assert_rejected = |cluster: &Cluster, source: &Path, phrase: &str| {
        let before = files_below(&cluster.coordinators.data_folder(1));
        let result = cluster.coordinators.try_recover(1, source);
        let output = String::from_utf8_lossy(&result.stderr);
        assert!(
            !result.status.success() && output.contains(phrase),
            "{output}"
        );
        assert_eq!(files_below(&cluster.coordinators.data_folder(1)), before);
    };
    cluster.coordinators.kill(&[1]);
    assert_rejected(&cluster, &file, "is not empty");
    fs::remove_dir_all(cluster.coordinators.data_folder(1)).unwrap();
    let running_pid = cluster.coordinators.pid(2).to_string();
    assert_rejected(&cluster, &cluster.coordinators.data_folder(2), &running_pid);

    let bytes = fs::read(&file).unwrap();
    let mut changed = bytes.clone();
    changed[bytes.len() / 2] ^= 1;
    let damaged = file.with_extension("damaged");
    for (content, phrase) in [
        (&changed[..], "checksum mismatch"),
        (&bytes[..bytes.len() - 1], "is damaged: expected"),
        (&[], "truncated"),
        (b"id = 1", "not a backup"),
    ] {
        fs::write(&damaged, content).unwrap();
        assert_rejected(&cluster, &damaged, phrase);
    }

    cluster.kill_all();
    assert!(!try_backup(&cluster, &file, &[]).status.success());
    assert!(
        fs::read(&file).unwrap() == bytes,
        "the older backup is lost"
    );
    assert!(cluster.coordinators.try_recover(1, &file).status.success());
    let (status, output) = cluster.coordinators.run_to_exit(1, &[]);
    let hint = "set cluster = \"test-recovered-";
    assert!(!status.success() && output.contains(hint), "{output}");
}

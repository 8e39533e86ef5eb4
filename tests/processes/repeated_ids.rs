//! Job ids can repeat across local runs, clusters and older builds. These tests check that such
//! jobs never touch each other's files in a shared folder.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use convoy_checkpoint::OWNER_FILE;
use convoy_common::ids::JobId;
use convoy_proto::v1;
use convoy_status::JobState;
use harness::{TestBench, convoy, eventually, files_below, signal};

use crate::cluster::Cluster;
use crate::job_fixture::{
    self, EPOCHS, JobShape, SPEC_FILE, TrainingJob, assert_clean_exit, state_sha256,
};
use crate::leaders::{spec, start_agent};
use crate::unchanged;

/// Every file below these folders, with its bytes.
pub(crate) fn contents(folders: &[PathBuf]) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = folders.iter().flat_map(|folder| {
        let relative_paths = files_below(folder).into_iter();
        relative_paths.map(move |file| folder.join(file))
    });
    let contents: BTreeMap<_, _> = files
        .map(|file| (file.clone(), fs::read(file).unwrap()))
        .collect();
    assert!(!contents.is_empty(), "{folders:?} hold nothing");
    contents
}

/// Asserts that the job ends successfully, and returns its final view.
pub(crate) fn wait_until_finished(cluster: &Cluster, job: &JobId) -> v1::JobView {
    let jobs = cluster.client();
    let view = cluster.eventually("the end of the job", || {
        let view = cluster.block_on(jobs.describe(job)).unwrap();
        JobState::from(view.state()).has_ended().then_some(view)
    });
    assert_eq!(view.state(), v1::JobState::Finished, "{}", view.reason);
    view
}

pub(crate) fn newest_checkpoint_folder(view: &v1::JobView) -> PathBuf {
    view.checkpoints.last().unwrap().folder.clone().into()
}

/// The checkpoint folder and the log folder of the first job with the id `tiny-1`.
fn default_folders(bench: &TestBench) -> [PathBuf; 2] {
    ["checkpoints/tiny-1", "work/tiny-1"].map(|folder| bench.folder.path().join(folder))
}

/// Makes the folders look as if an older build, which has no owner files, had written them.
fn remove_owner_files(folders: &[PathBuf]) {
    for folder in folders {
        fs::remove_file(folder.join(OWNER_FILE)).unwrap();
    }
}

fn run_to_completion(bench: &TestBench) {
    let outcome = bench.run(&bench.spec(2, unchanged), 1, &[]).wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
}

/// Finishes a local run, applies `prepare` to its folders, then trains a cluster job with the same
/// id. The run's files must not change.
fn check_id_reuse(prepare: fn(&[PathBuf])) {
    let bench = TestBench::new();
    run_to_completion(&bench);
    let folders = default_folders(&bench);
    prepare(&folders);
    let (before, model) = (contents(&folders), state_sha256(&folders[0]));

    let cluster = Cluster::start();
    let agent = start_agent(&cluster, &bench, 2);
    // Enough epochs that sharing the folder would overwrite or prune all the run's checkpoints.
    let job = cluster.block_on(cluster.client().submit(spec(&bench, 7), 2));
    let job = job.unwrap();
    assert_eq!(job.as_str(), "tiny-1");
    let view = wait_until_finished(&cluster, &job);

    assert!(contents(&folders) == before, "files of the run changed");
    assert_ne!(state_sha256(&newest_checkpoint_folder(&view)), model);
    let run_cli = |arguments: &[&str]| {
        let mut command = convoy();
        command.current_dir(bench.folder.path()).args(arguments);
        let endpoints = cluster.coordinators.endpoints();
        let output = command.args(["--coordinators", &endpoints]).output();
        let output = output.unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    run_cli(&["fetch", "tiny-1"]);
    let fetched = bench.folder.path().join("tiny-1-step-70.safetensors");
    assert!(fetched.exists());
    let logs = run_cli(&["logs", "tiny-1"]);
    assert!(logs.contains(&cluster.coordinators.endpoint(cluster.leader())));
    signal(agent.pid(), "TERM");
    assert_clean_exit(agent);
}

#[test]
fn cluster_job_preserves_files_of_a_local_run_with_the_same_id() {
    check_id_reuse(|_| {});
}

#[test]
fn job_preserves_files_that_an_older_build_wrote_under_its_id() {
    check_id_reuse(remove_owner_files);
}

#[test]
fn node_uses_new_folders_for_the_same_job_id_in_a_recreated_cluster() {
    let bench = TestBench::new();
    let mut cluster = Cluster::start();
    let agent = start_agent(&cluster, &bench, 1);
    let train = |cluster: &Cluster| {
        let job = cluster.block_on(cluster.client().submit(spec(&bench, 2), 1));
        let view = wait_until_finished(cluster, &job.unwrap());
        eventually("the worker's end", || {
            agent.processes("convoy-worker").is_empty()
        });
        assert_eq!(view.job_id, "tiny-1");
        newest_checkpoint_folder(&view)
    };
    let first = train(&cluster);
    let folders = default_folders(&bench);
    assert!(first.starts_with(&folders[0]), "{}", first.display());
    let before = contents(&folders);

    cluster.kill_all();
    cluster.coordinators.recreate();
    let second = train(&cluster);
    assert!(
        contents(&folders) == before,
        "files of the first job changed"
    );
    assert_ne!(first, second);
    assert_eq!(state_sha256(&first), state_sha256(&second));
}

#[test]
#[ignore = "over ten seconds"]
fn long_checkpoint_copy_preserves_files_of_another_job_on_the_target_node() {
    let other = TestBench::new();
    run_to_completion(&other);
    let mut training = TrainingJob::start_with_private_folders(JobShape::new(1, 5));
    let occupied = [training.node_folder("n2").join("work/checkpoints/tiny-1")];
    fs::create_dir_all(occupied[0].parent().unwrap()).unwrap();
    fs::rename(&default_folders(&other)[0], &occupied[0]).unwrap();
    remove_owner_files(&occupied);
    let before = contents(&occupied);

    let first = training.add_node();
    let copy = training.wait_until("a copy on the other node", |view| {
        let holders = &view.checkpoints.last()?.holders;
        Some(holders.get(1)?.folder.clone())
    });
    assert!(!Path::new(&copy).starts_with(&occupied[0]), "{copy}");
    // The job resumes from the copy, and then prunes its checkpoints on the node with the other
    // job's files.
    signal(first.pid(), "KILL");
    first.wait();
    training.wait_until("the job to finish on the other node", |view| {
        (view.state() == v1::JobState::Finished).then_some(())
    });
    assert!(
        contents(&occupied) == before,
        "files of the other job changed"
    );
    training.finish(&[]);
}

#[test]
#[ignore = "over ten seconds"]
fn long_unfinished_job_of_an_older_build_continues_in_its_folders() {
    let (bench, _) = job_fixture::bench(5, EPOCHS);
    let (spec, folders) = (bench.folder.path().join(SPEC_FILE), default_folders(&bench));
    let run = bench.run(&spec, 1, &[]);
    eventually("two checkpoints", || {
        let files = files_below(&folders[0]).into_iter();
        files.filter(|file| file.ends_with("manifest.json")).count() >= 2
    });
    signal(run.pid(), "KILL");
    run.wait();
    remove_owner_files(&folders);

    let resumed = bench.run(&spec, 1, &["--resume"]).wait();
    assert_eq!(resumed.code, Some(0), "{}", resumed.text);
    assert_eq!(
        state_sha256(&folders[0]),
        job_fixture::reference_digest(5, EPOCHS)
    );
    let is_separate = |file: &PathBuf| file.to_string_lossy().contains("repeated.");
    assert!(!resumed.new_files.iter().any(is_separate));
}

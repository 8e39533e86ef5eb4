//! Jobs with the same id, from `convoy run`, other clusters and older builds, share folders without
//! touching each other's files.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use convoy_checkpoint::OWNER_FILE;
use convoy_common::ids::JobId;
use convoy_proto::v1;
use convoy_status::JobState;
use harness::{Bench, convoy, eventually, files_below, signal};

use crate::cluster::Cluster;
use crate::disturbed_job::{self, EPOCHS, SPEC, Shape, Training, is_gone, state_sha256};
use crate::leaders::{spec, start_agent};
use crate::unchanged;

/// Every file below these folders, with its bytes.
pub(crate) fn contents(folders: &[PathBuf]) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = folders.iter().flat_map(|folder| {
        let below = files_below(folder).into_iter();
        below.map(move |file| folder.join(file))
    });
    let contents: BTreeMap<_, _> = files
        .map(|file| (file.clone(), fs::read(file).unwrap()))
        .collect();
    assert!(!contents.is_empty(), "{folders:?} hold nothing");
    contents
}

/// Waits for the job to finish.
pub(crate) fn finished(cluster: &Cluster, job: &JobId) -> v1::JobView {
    let jobs = cluster.client();
    let view = cluster.eventually("the end of the job", || {
        let view = cluster.wait_on(jobs.describe(job)).unwrap();
        JobState::from(view.state()).has_ended().then_some(view)
    });
    assert_eq!(view.state(), v1::JobState::Finished, "{}", view.reason);
    view
}

pub(crate) fn final_folder(view: &v1::JobView) -> PathBuf {
    view.checkpoints.last().unwrap().folder.clone().into()
}

/// Where the first job with this id keeps checkpoints, and where logs and curves.
fn usual_folders(bench: &Bench) -> [PathBuf; 2] {
    ["checkpoints/tiny-1", "work/tiny-1"].map(|folder| bench.folder.path().join(folder))
}

/// Older builds write the same files, but for this one.
fn remove_owners(folders: &[PathBuf]) {
    for folder in folders {
        fs::remove_file(folder.join(OWNER_FILE)).unwrap();
    }
}

fn run_to_the_end(bench: &Bench) {
    let ended = bench.run(&bench.spec(2, unchanged), 1, &[]).wait();
    assert_eq!(ended.code, Some(0), "{}", ended.text);
}

/// A job on a new cluster repeats the id of a finished run; `prepare` changes what that left.
fn repeat_a_run(prepare: fn(&[PathBuf])) {
    let bench = Bench::new();
    run_to_the_end(&bench);
    let usual = usual_folders(&bench);
    prepare(&usual);
    let (before, model) = (contents(&usual), state_sha256(&usual[0]));

    let cluster = Cluster::start();
    let agent = start_agent(&cluster, &bench, 2);
    // Long enough to replace and to prune every checkpoint of the run.
    let job = cluster.wait_on(cluster.client().submit(spec(&bench, 7), 2));
    let job = job.unwrap();
    assert_eq!(job.as_str(), "tiny-1");
    let view = finished(&cluster, &job);

    assert!(contents(&usual) == before, "files of the run changed");
    assert_ne!(state_sha256(&final_folder(&view)), model);
    let ask = |arguments: &[&str]| {
        let mut command = convoy();
        command.current_dir(bench.folder.path()).args(arguments);
        let endpoints = cluster.coordinators.endpoints();
        let asked = command.args(["--coordinators", &endpoints]).output();
        let asked = asked.unwrap();
        assert!(asked.status.success(), "{asked:?}");
        String::from_utf8(asked.stdout).unwrap()
    };
    ask(&["fetch", "tiny-1"]);
    let fetched = bench.folder.path().join("tiny-1-step-70.safetensors");
    assert!(fetched.exists());
    let logs = ask(&["logs", "tiny-1"]);
    assert!(logs.contains(&cluster.coordinators.endpoint(cluster.leader())));
    signal(agent.pid(), "TERM");
    is_gone(agent);
}

#[test]
fn job_on_a_cluster_leaves_the_files_of_a_run_with_its_id_alone() {
    repeat_a_run(|_| {});
}

#[test]
fn job_leaves_the_files_alone_that_an_older_build_wrote_under_its_id() {
    repeat_a_run(remove_owners);
}

#[test]
fn node_that_outlives_its_cluster_runs_the_same_job_of_the_next_in_other_folders() {
    let bench = Bench::new();
    let mut cluster = Cluster::start();
    let agent = start_agent(&cluster, &bench, 1);
    let train = |cluster: &Cluster| {
        let job = cluster.wait_on(cluster.client().submit(spec(&bench, 2), 1));
        let view = finished(cluster, &job.unwrap());
        eventually("the worker's end", || {
            agent.processes("convoy-worker").is_empty()
        });
        assert_eq!(view.job_id, "tiny-1");
        final_folder(&view)
    };
    let first = train(&cluster);
    let usual = usual_folders(&bench);
    assert!(first.starts_with(&usual[0]), "{}", first.display());
    let before = contents(&usual);

    cluster.kill_all();
    cluster.coordinators.create_again();
    let second = train(&cluster);
    assert!(contents(&usual) == before, "files of the first job changed");
    assert_ne!(first, second);
    assert_eq!(state_sha256(&first), state_sha256(&second));
}

#[test]
fn copy_of_a_checkpoint_leaves_the_files_of_another_job_on_that_node_alone() {
    let other = Bench::new();
    run_to_the_end(&other);
    let mut training = Training::start_alone(Shape::new(1, 5));
    let taken = [training.node_folder("n2").join("work/checkpoints/tiny-1")];
    fs::create_dir_all(taken[0].parent().unwrap()).unwrap();
    fs::rename(&usual_folders(&other)[0], &taken[0]).unwrap();
    remove_owners(&taken);
    let before = contents(&taken);

    let first = training.add_node();
    let copy = training.until("a copy on the other node", |view| {
        let holders = &view.checkpoints.last()?.holders;
        Some(holders.get(1)?.folder.clone())
    });
    assert!(!Path::new(&copy).starts_with(&taken[0]), "{copy}");
    // The job goes on from the copy, and prunes its checkpoints beside the other job's.
    signal(first.pid(), "KILL");
    first.wait();
    training.until("the job to finish on the other node", |view| {
        (view.state() == v1::JobState::Finished).then_some(())
    });
    assert!(contents(&taken) == before, "files of the other job changed");
    training.finish(&[]);
}

#[test]
fn unfinished_job_of_an_older_build_continues_in_its_folders() {
    let (bench, _) = disturbed_job::bench(5, EPOCHS);
    let (spec, usual) = (bench.folder.path().join(SPEC), usual_folders(&bench));
    let run = bench.run(&spec, 1, &[]);
    eventually("two checkpoints", || {
        let files = files_below(&usual[0]).into_iter();
        files.filter(|file| file.ends_with("manifest.json")).count() >= 2
    });
    signal(run.pid(), "KILL");
    run.wait();
    remove_owners(&usual);

    let resumed = bench.run(&spec, 1, &["--resume"]).wait();
    assert_eq!(resumed.code, Some(0), "{}", resumed.text);
    assert_eq!(
        state_sha256(&usual[0]),
        disturbed_job::undisturbed(5, EPOCHS)
    );
    let is_separate = |file: &PathBuf| file.to_string_lossy().contains("repeated.");
    assert!(!resumed.new_files.iter().any(is_separate));
}

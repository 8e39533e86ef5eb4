//! Tests of scripts that decode the samples of tar shards or Parquet files themselves.

mod forks;
mod s3_server;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::ops::Range;

use convoy_data::images::layouts::webdataset::append;
use convoy_stores::mock::MockBucket;
use harness::python::{EXAMPLE_PACKAGES, ScriptJob, assert_same_results};
use harness::{Run, eventually, signal};
use serde_json::Value;

use self::s3_server::S3Server;

const NUMBERS_SPEC: &str = "name = 'train'
python = { script = 'train.py', decode = true }
data = { format = 'raw', train = 'data/train-*.tar', test = 'data/test-*.tar', on_broken = 'skip' }
training = { epochs = 1, global_batch = 16, data_shards = 4 }
checkpoints = { folder = 'checkpoints' }";

const CACHE_MB: u64 = 5;

fn number_shard(numbers: Range<u64>) -> Vec<u8> {
    let mut shard = tar::Builder::new(Vec::new());
    for number in numbers {
        let name = format!("{number}.number");
        append(&mut shard, &name, number.to_string().as_bytes()).unwrap();
    }
    shard.into_inner().unwrap()
}

/// The training samples are 0 to 79, and the test samples 100 to 115.
fn number_shards() -> [(&'static str, Vec<u8>); 3] {
    [
        ("train-0.tar", number_shard(0..50)),
        ("train-1.tar", number_shard(50..80)),
        ("test-0.tar", number_shard(100..116)),
    ]
}

/// Five steps, with four samples in each data shard.
fn numbers_job() -> Option<ScriptJob> {
    let job = ScriptJob::new(include_str!("decoding/printer.py"))?;
    job.write("train.toml", NUMBERS_SPEC);
    for (name, shard) in number_shards() {
        fs::write(job.path("data").join(name), shard).unwrap();
    }
    install_faults(&job);
    Some(job)
}

fn install_faults(job: &ScriptJob) {
    job.write("faults.py", include_str!("decoding/faults.py"));
    job.append("train.py", "\nimport faults\nfaults.install(globals())\n");
}

/// The batches that a job of `printer.py` has printed in `step`. A sample is `NUMBER/NOISE`.
fn printed_batches(job: &ScriptJob, id: &str, step: u32) -> BTreeSet<Vec<String>> {
    let log = job.expect(&format!("logs {id} --tail 10000"), 0, &[]);
    let start = format!("batch of step {step}: ");
    let batches = log.lines().filter_map(|line| line.split_once(&start));
    BTreeSet::from_iter(batches.map(|(_, batch)| batch.split(' ').map(str::to_owned).collect()))
}

fn numbers_in(samples: &[String]) -> Vec<u64> {
    let number = |sample: &String| sample.split_once('/').unwrap().0.parse().unwrap();
    samples.iter().map(number).collect()
}

fn list_flag(parameter: &str, numbers: &[u64]) -> String {
    let list = format!("{numbers:?}").replace(' ', "");
    format!("--set python.parameters.{parameter}={list}")
}

#[test]
#[ignore = "over ten seconds"]
fn long_dropped_and_broken_samples_are_counted_and_change_no_other_data_shard() {
    let Some(job) = numbers_job() else {
        return;
    };
    let whole = job.train("--workers 1");
    assert_eq!(whole["metrics"]["weight"], -5.0);
    let before = Vec::from_iter(printed_batches(&job, "train-1", 3));
    let [emptied, shrunk, others @ ..] = before.as_slice() else {
        panic!("{before:?}");
    };
    // The first evaluation batch is dropped too.
    let dropped = [numbers_in(emptied), Vec::from_iter(100..104)].concat();
    let (dropped, broken) = (
        list_flag("dropped", &dropped),
        list_flag("broken", &numbers_in(&shrunk[..1])),
    );
    job.write("data/3.kill", "");
    let summary = job.train(&format!("--workers 2 {dropped} {broken}"));

    assert!(!job.path("data/3.kill").exists());
    let after = printed_batches(&job, "train-2", 3);
    assert_eq!(others.len(), 2);
    assert!(
        others.iter().all(|batch| after.contains(batch)),
        "{after:?}"
    );
    assert!(after.contains(&shrunk[1..]), "{after:?}");
    // A batch that every worker has loaded at its start stands in for the empty shard.
    let first_step = printed_batches(&job, "train-2", 0);
    assert!(!after.is_disjoint(&first_step), "{after:?}");
    // The gradient is the mean over the kept samples, so it does not shrink.
    let weight = summary["metrics"]["weight"].as_f64().unwrap();
    assert!((weight + 5.0).abs() < 1e-5, "{weight}");
    assert_eq!(summary["metrics"]["mean"], 109.5);
    let counts = "5 of 80 training and 4 of 16 held-out samples";
    job.expect("audit train-2", 0, &["exactly once", counts]);
    assert!(job.logs().contains("OSError: image file is truncated"));
}

#[test]
#[ignore = "trains twice"]
fn long_step_without_samples_has_no_loss_and_no_gradient() {
    let Some(job) = numbers_job() else {
        return;
    };
    job.train("--workers 1");
    let batches = printed_batches(&job, "train-1", 3);
    let dropped = Vec::from_iter(batches.iter().flat_map(|batch| numbers_in(batch)));
    let summary = job.train(&format!("--workers 1 {}", list_flag("dropped", &dropped)));
    assert_eq!(summary["metrics"]["weight"], -4.0);
    let rows = job.expect("metrics train-2 -o json", 0, &[]);
    assert_eq!(rows.matches(r#""train/loss":null"#).count(), 1, "{rows}");
}

#[test]
#[ignore = "trains three jobs"]
fn long_rank_keeps_its_batch_size_even_if_all_its_samples_are_dropped() {
    let Some(job) = numbers_job() else {
        return;
    };
    let ranks = "--set python.ranks=true";
    job.train(&format!("--workers 1 {ranks}"));
    let before = Vec::from_iter(printed_batches(&job, "train-1", 3));
    let dropped = [numbers_in(&before[0]), numbers_in(&before[1][..1])].concat();
    let flags = format!("{ranks} {}", list_flag("dropped", &dropped));
    let reference = job.train(&format!("--workers 1 {flags}"));
    job.write("data/3.kill", "");
    assert_same_results(&job.train(&format!("--workers 2 {flags}")), &reference);

    let after = printed_batches(&job, "train-3", 3);
    let filled = [&before[1][1..], &before[1][1..2]].concat();
    assert!(after.contains(&filled), "{after:?}");
    assert!(before[2..].iter().all(|batch| after.contains(batch)));
    let next_step = printed_batches(&job, "train-3", 4);
    assert_eq!(after.intersection(&next_step).count(), 1, "{after:?}");
    assert!(job.logs().contains("dropped all samples of a data shard"));
    job.expect("audit train-3", 0, &["exactly once", "5 of 80 training"]);
}

#[test]
#[ignore = "starts PyTorch many times"]
fn long_new_spec_streams_a_bucket_and_its_job_is_replayed_and_names_its_samples() {
    let Some(mut job) = numbers_job() else {
        return;
    };
    let local = job.train("--workers 1 --set python.parameters.dropped=[5]");
    let bucket = MockBucket::start();
    for (name, shard) in number_shards() {
        bucket.put(name, shard);
    }
    use_store(&mut job, bucket.variables());
    fs::remove_file(job.path("train.toml")).unwrap();
    job.expect(
        "new train.py --data s3://data --workers 4 --set training.global_batch=16 \
         --set training.epochs=1 --set python.parameters.dropped=[5]",
        0,
        &["80 training and 16 test samples"],
    );
    let spec = fs::read_to_string(job.path("train.toml")).unwrap();
    assert!(spec.contains("\"s3://data/train-*.tar\""), "{spec}");
    job.expect("validate train.toml", 0, &["streaming: each data shard"]);

    assert_same_results(&job.train("--workers 2"), &local);
    assert_eq!(
        printed_batches(&job, "train-2", 3),
        printed_batches(&job, "train-1", 3)
    );
    job.expect("replay train-2 --step 3", 0, &["s3://data/train-"]);
    job.expect("verify train-2", 0, &[]);
    let text = job.expect("samples train-2 --top 1", 0, &["s3://data/train-1.tar"]);
    assert!(!text.contains("per-sample losses were found"), "{text}");
}

#[test]
#[ignore = "needs SeaweedFS and more packages"]
fn long_clip_on_tar_shards_is_unchanged_by_kills_outages_and_a_pause() {
    let Some(mut job) = ScriptJob::example("clip") else {
        return;
    };
    let writer = include_str!("../../../deploy/examples/python/write_shards.py");
    job.write("write_shards.py", writer);
    let write = "import pathlib, write_shards as w; folder = pathlib.Path('data/upload')
w.write_split(folder, 'train', 25, 200); w.write_split(folder, 'test', 1, 96)";
    if let Some(summary) = assert_stream_survives_faults(&mut job, write, "tar") {
        assert!(summary["test_accuracy"].as_f64() > Some(0.6), "{summary:#}");
    }
}

#[test]
#[ignore = "needs SeaweedFS and more packages"]
fn long_detector_on_parquet_files_is_unchanged_by_kills_outages_and_a_pause() {
    let packages = [EXAMPLE_PACKAGES, &["pipeline-packages"]].concat();
    let job = ScriptJob::new(include_str!("decoding/detector.py"));
    let Some(mut job) = job.and_then(|job| job.with_packages(&packages)) else {
        return;
    };
    let shapes = include_str!("../../../deploy/examples/python/shapes.py");
    job.write("shapes.py", shapes);
    job.write("train.toml", NUMBERS_SPEC);
    let write = "import train; train.write_files('data/upload', 24, 250)";
    if let Some(summary) = assert_stream_survives_faults(&mut job, write, "parquet") {
        assert!(
            summary["metrics"]["iou"].as_f64() > Some(0.5),
            "{summary:#}"
        );
        let counts = "72 of 6000 training and 4 of 250 held-out samples";
        job.expect("describe train-2", 0, &[counts]);
    }
}

fn use_store(job: &mut ScriptJob, variables: impl IntoIterator<Item = (String, String)>) {
    let variables = variables.into_iter();
    let variables = variables.map(|(name, value)| (name, OsString::from(value)));
    job.variables.extend(variables);
    let cache = job.path("data/cache").into();
    job.variables.insert("CONVOY_CACHE".to_owned(), cache);
}

/// Streams the files that the Python code `write` puts into `data/upload` from a real S3 server,
/// on one worker and on three with faults. Returns the summary, unless the test is skipped.
fn assert_stream_survives_faults(
    job: &mut ScriptJob,
    write: &str,
    extension: &str,
) -> Option<Value> {
    let store = S3Server::start()?;
    use_store(job, store.variables());
    fs::create_dir(job.path("data/upload")).unwrap();
    job.run_python(write);
    let bytes = store.upload(&job.path("data/upload"));
    assert!(bytes >= 10 * CACHE_MB * 1_000_000, "{bytes}");
    install_faults(job);
    let flags = format!(
        "--set data.train=s3://data/train-*.{extension} --set data.test=s3://data/test-*.{extension} \
         --set data.cache_mb={CACHE_MB} --set data.shuffle_mb=1 --set training.epochs=2 \
         --set training.global_batch=48 --set training.data_shards=3"
    );
    let reference = job.train(&format!("--workers 1 {flags}"));

    // Two workers continue after the first kill. The second forces a handover to a new one.
    let flags = format!("{flags} --set elastic.min_workers=2");
    let faults = ["data/2.kill", "data/4.kill", "data/10.hold", "data/45.hold"];
    for file in faults {
        job.write(file, "");
    }
    let mut command = job
        .bench
        .command(&format!("run train.toml --workers 3 {flags}"));
    command.envs(&job.variables);
    let run = Run::start(command, job.bench.folder.path());
    start_outage(job, &store, 10);
    store.thaw();
    start_outage(job, &store, 45);
    signal(run.pid(), "TERM");
    let paused = run.wait();
    assert!(paused.text.contains("--resume"), "{}", paused.text);
    store.thaw();
    assert!(!faults.iter().any(|file| job.path(file).exists()));

    let summary = job.train(&format!("--workers 3 --resume {flags}"));
    assert_same_results(&summary, &reference);
    assert_eq!(summary["goodput"]["rework_seconds"], 0.0, "{summary:#}");
    job.expect("audit train-2", 0, &["exactly once"]);
    Some(summary)
}

/// Freezes the store while the job is held in `step`, and waits until it has run out of data.
fn start_outage(job: &ScriptJob, store: &S3Server, step: u64) {
    let held = job.path(&format!("data/{step}.held"));
    eventually("the job reaches the step", || held.exists());
    store.freeze();
    fs::remove_file(held.with_extension("hold")).unwrap();
    eventually("the job waits for the store", || {
        let view = job.bench.json("describe train-2");
        view["reason"].to_string().contains("waiting for data on")
    });
}

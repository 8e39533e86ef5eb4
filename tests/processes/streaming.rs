//! Jobs that stream from a mock bucket wait while it is unavailable, and end with the weights of
//! one undisturbed worker.

mod forks;

use std::fs;
use std::path::Path;
use std::sync::Arc;

use convoy_data::images::layouts::webdataset::append;
use convoy_data::stream::{ExistingIndexes, IndexKind, write_index_file, write_indexes};
use convoy_stores::Environment;
use convoy_stores::mock::{MockBucket, Outage, WriteFault};
use harness::{Run, SIDE, Site, TestBench, eventually, signal};
use serde_json::Value;

use crate::bucket_checkpoints::expect_exit;
use crate::inputs::{assert_contains_all, write_image};

const JOB: &str = "shards-1";
const NODES: [&str; 3] = ["a", "b", "c"];
const CACHE_BYTES: u64 = 1_000_000;
const SHARDS: u64 = 10;
const SHARD_SAMPLES: u64 = 60;

/// Writes `job.toml`, and uploads its data. Each shard is as large as a cache.
fn write_job(folder: &Path, bucket: &MockBucket) {
    let image = folder.join("image.png");
    for shard in 0..SHARDS {
        let mut archive = tar::Builder::new(Vec::new());
        for sample in shard * SHARD_SAMPLES..(shard + 1) * SHARD_SAMPLES {
            write_image(&image, sample as u32);
            let (mut png, class) = (fs::read(&image).unwrap(), (sample % 4).to_string());
            png.resize((CACHE_BYTES / SHARD_SAMPLES) as usize, 0);
            append(&mut archive, &format!("{sample}.png"), &png).unwrap();
            append(&mut archive, &format!("{sample}.cls"), class.as_bytes()).unwrap();
        }
        bucket.put(&format!("train-{shard}.tar"), archive.into_inner().unwrap());
    }
    bucket.put("test-0.tar", bucket.get("train-0.tar").unwrap());
    let mut spec = format!(
        r#"name = "shards"
model = {{ name = "small_cnn" }}
data = {{ format = "images", train = "s3://data/train-*.tar", test = "s3://data/test-*.tar", image_size = {SIDE}, stream = true, cache_mb = 1 }}
training = {{ epochs = 2, global_batch = 6, data_shards = 3 }}
optimizer = {{ name = "sgd", learning_rate = 0.01 }}
elastic = {{ max_workers = 3 }}
checkpoints = {{ folder = "checkpoints" }}
[env]
"#
    );
    for (name, value) in bucket.variables() {
        spec += &format!("{name} = {value:?}\n");
    }
    fs::write(folder.join("job.toml"), spec).unwrap();
}

struct StreamedJob {
    site: Site,
    bucket: MockBucket,
}

impl StreamedJob {
    fn submit() -> Self {
        Self::submit_with(|spec| spec)
    }

    fn submit_with(edit_spec: impl FnOnce(String) -> String) -> Self {
        let site = Site::start(&NODES);
        let bucket = MockBucket::start();
        write_job(&site.laptop(), &bucket);
        let file = site.laptop().join("job.toml");
        fs::write(&file, edit_spec(fs::read_to_string(&file).unwrap())).unwrap();
        site.convoy("submit job.toml --workers 3").unwrap();
        Self { site, bucket }
    }

    /// Makes the store unavailable early in the first epoch, and waits until the job says so.
    fn start_outage(&self) -> Value {
        self.wait_for_first_steps();
        self.bucket.set_outage(Some(Outage::Unavailable));
        self.wait_for("the reason", shows_outage)
    }

    /// Waits for the scan, and for more than the caches hold.
    fn wait_for_first_steps(&self) {
        self.wait_for_fetched_caches(SHARDS + 6);
    }

    fn wait_for_fetched_caches(&self, caches: u64) {
        let mut bytes = 0;
        eventually("enough bytes are fetched", || {
            let reads = self.bucket.take_reads().into_iter();
            bytes += reads.map(|(_, range)| range.end - range.start).sum::<u64>();
            bytes > caches * CACHE_BYTES
        });
    }

    fn cached_bytes(&self) -> [u64; 3] {
        NODES.map(|node| Site::bytes_below(&self.site.node(node).join(".inputs/blocks")))
    }

    fn wait_for(&self, description: &str, condition: impl Fn(&Value) -> bool) -> Value {
        self.site.wait_for_job(JOB, description, |job| {
            assert!(
                self.cached_bytes()
                    .iter()
                    .all(|bytes| *bytes <= CACHE_BYTES)
            );
            condition(job)
        })
    }

    fn finish(&self) -> Value {
        self.bucket.set_outage(None);
        let job = self.wait_for("the end", |job| job["state"] == "finished");
        for line in [
            &format!("audit {JOB}"),
            "run job.toml --workers 1 --summary run.json",
        ] {
            self.site.convoy(line).unwrap();
        }
        let alone = fs::read(self.site.laptop().join("run.json")).unwrap();
        let alone: Value = serde_json::from_slice(&alone).unwrap();
        let last = job["checkpoints"].as_array().unwrap().last().unwrap();
        assert_eq!(
            last["weights_sha256"].as_str().unwrap(),
            alone["weights_sha256"]
        );
        job
    }
}

fn shows_outage(job: &Value) -> bool {
    let reason = job["reason"].as_str().unwrap_or_default();
    reason.starts_with("waiting for data on") && reason.contains("503")
}

#[test]
fn job_outlasts_an_outage_of_its_store_and_the_loss_of_a_node_meanwhile() {
    let mut streamed = StreamedJob::submit();
    let before = streamed.start_outage();
    eventually("the list has the reason", || {
        shows_outage(&streamed.site.json("ps")["jobs"][0])
    });
    assert!(!streamed.cached_bytes().contains(&0));
    for node in NODES {
        let log = fs::read_to_string(streamed.site.node(node).with_extension("log")).unwrap();
        assert!(
            log.contains("listed") || log.contains("indexing a dataset shard for another node"),
            "{log}"
        );
    }
    streamed.site.kill("c");
    streamed.wait_for("a generation of the survivors", |job| {
        job["workers_training"] == 2 && job["generation"] == 2 && shows_outage(job)
    });
    let after = streamed.finish();
    for worker in 0..NODES.len() {
        let (before, after) = (&before["workers"][worker], &after["workers"][worker]);
        assert_eq!(after["incarnation"], before["incarnation"]);
    }
    assert_eq!(after["generation"], 2, "nobody else was evicted");
    eventually("the caches are deleted", || {
        streamed.cached_bytes()[..2] == [0, 0]
    });
}

#[test]
#[ignore = "unit tests cover its parts"]
fn long_job_with_a_lazy_index_outlasts_an_outage_and_the_loss_of_a_node() {
    let site = Site::start(&NODES);
    let bucket = MockBucket::start();
    write_job(&site.laptop(), &bucket);
    let environment = Environment::from_process().overridden_by(bucket.variables());
    write_indexes(
        Path::new("s3://data"),
        IndexKind::Images,
        ExistingIndexes::Keep,
        &environment,
        &Arc::default(),
    )
    .unwrap();
    bucket.take_reads();
    let file = site.laptop().join("job.toml");
    let spec = fs::read_to_string(&file).unwrap();
    let lazy = "lazy_index = true, shuffle_mb = 1, test_share = 0.3";
    fs::write(
        &file,
        spec.replace(r#"test = "s3://data/test-*.tar""#, lazy),
    )
    .unwrap();
    site.convoy("submit job.toml --workers 3").unwrap();
    let mut streamed = StreamedJob { site, bucket };
    streamed.wait_for_fetched_caches(6);
    streamed.bucket.set_outage(Some(Outage::Unavailable));
    streamed.wait_for("the reason", shows_outage);
    streamed.site.kill("c");
    assert_eq!(streamed.finish()["generation"], 2);
}

#[test]
#[ignore = "waits until a step is put off, and starts the workers twice"]
fn long_job_is_paused_and_resumed_during_an_outage() {
    let streamed = StreamedJob::submit();
    streamed.start_outage();
    streamed.site.convoy(&format!("pause {JOB}")).unwrap();
    streamed.wait_for("the pause", |job| job["state"] == "paused");
    streamed.site.convoy(&format!("resume {JOB}")).unwrap();
    streamed.wait_for("the reason", |job| {
        job["reason"]
            .to_string()
            .contains("is waiting for the store")
    });
    streamed.finish();
}

#[test]
#[ignore = "unit tests cover its parts"]
fn long_vanished_shard_fails_the_job_by_name_and_no_node_is_blamed() {
    let streamed = StreamedJob::submit();
    streamed.start_outage();
    streamed.bucket.delete("train-7.tar");
    streamed.bucket.set_outage(None);
    let job = streamed.wait_for("the failure", |job| job["state"] == "failed");
    assert_contains_all(job["reason"].as_str().unwrap(), &["s3://data/train-7.tar"]);
    assert_eq!(job["generation"], 1);
    assert_eq!(job["barred_nodes"], Value::Array(Vec::new()));
}

#[test]
#[ignore = "waits until a step is put off, and starts the workers twice"]
fn long_job_is_saved_and_paused_while_its_store_is_silent() {
    let streamed = StreamedJob::submit();
    streamed.wait_for_first_steps();
    streamed.bucket.set_outage(Some(Outage::Silent));
    let waits_for_data = |job: &Value| job["reason"].to_string().contains("waiting for data on");
    streamed.wait_for("the reason", waits_for_data);
    streamed.site.convoy(&format!("pause {JOB}")).unwrap();
    let paused = streamed.wait_for("the pause", |job| job["state"] == "paused");
    assert!(paused["checkpoints"][0]["step"].as_u64().unwrap() > 0);
    streamed.bucket.set_outage(None);
    streamed.site.convoy(&format!("resume {JOB}")).unwrap();
    streamed.finish();
}

#[test]
#[ignore = "starts the workers three times"]
fn long_job_whose_shard_got_a_new_version_is_continued_by_a_fork() {
    let streamed = StreamedJob::submit();
    streamed.wait_for_first_steps();
    streamed.site.convoy(&format!("pause {JOB}")).unwrap();
    streamed.wait_for("the pause", |job| job["state"] == "paused");
    streamed.bucket.enable_versions();
    let same_bytes = streamed.bucket.get("train-7.tar").unwrap();
    streamed.bucket.put("train-7.tar", same_bytes);
    streamed.site.convoy(&format!("resume {JOB}")).unwrap();
    let job = streamed.wait_for("the failure", |job| job["state"] == "failed");
    let phrases = ["s3://data/train-7.tar has changed", "convoy fork"];
    assert_contains_all(job["reason"].as_str().unwrap(), &phrases);
    streamed.site.convoy(&format!("fork {JOB} --wait")).unwrap();
    streamed.site.convoy("audit shards-2").unwrap();
}

/// Writes a job with a test shard that only its evaluation reads, and limits outages to that shard.
fn write_job_with_late_shard(bench: &TestBench, bucket: &MockBucket) {
    write_job(bench.folder.path(), bucket);
    // With an index, the scan does not read the shard.
    let shard = bench.folder.path().join("test-1.tar");
    fs::write(&shard, bucket.get("train-1.tar").unwrap()).unwrap();
    write_index_file(&shard).unwrap();
    for name in ["test-1.tar", "test-1.tar.index"] {
        bucket.put(name, fs::read(shard.with_file_name(name)).unwrap());
    }
    bucket.limit_outages_to("test-1.tar");
}

/// Sends SIGTERM to a run whose first evaluation waits for a shard. Returns the stopped job.
fn signal_in_evaluation(bench: &TestBench, bucket: &MockBucket, run: &str) -> Value {
    bucket.set_outage(Some(Outage::Unavailable));
    let mut interrupted = bench.start(run);
    interrupted.wait_for_line("dashboard: ");
    let describe = format!("describe {JOB}");
    eventually("the evaluation waits", || {
        let output = bench.command(&format!("{describe} -o json")).output();
        shows_outage(&serde_json::from_slice(&output.unwrap().stdout).unwrap_or_default())
    });
    signal(interrupted.pid(), "TERM");
    println!("{}", interrupted.wait().text);
    bucket.set_outage(None);
    bench.json(&describe)
}

/// Resumes the stopped job, and compares its weights with those of an undisturbed run.
fn assert_resumes_to_same_weights(bench: &TestBench, run: &str) {
    bench.expect(&format!("{run} --resume"), 0, "evaluation after step 100");
    bench.expect(&format!("audit {JOB}"), 0, "proven");
    bench.expect(run, 0, "finished");
    assert_eq!(bench.weights("shards-2"), bench.weights(JOB), "{run}");
}

#[test]
#[ignore = "waits until evaluations are postponed, in three jobs"]
fn long_signal_saves_a_job_whose_evaluation_waits_for_data() {
    for settings in [
        "--set checkpoints.every_epochs=100",
        "--set training.patience=2",
        "--set training.epochs=1",
    ] {
        let (bench, bucket) = (TestBench::new(), MockBucket::start());
        write_job_with_late_shard(&bench, &bucket);
        let run = format!("run job.toml --workers 2 --set data.cache_mb=100 {settings}");
        let job = signal_in_evaluation(&bench, &bucket, &run);
        assert_eq!(job["state"], "paused", "{settings}");
        assert_eq!(job["checkpoints"][0]["step"], 100, "{settings}");
        assert_resumes_to_same_weights(&bench, &run);
    }
}

#[test]
#[ignore = "waits for the end of a shutdown's grace period"]
fn long_signal_costs_one_step_if_the_waiting_evaluation_may_stop_the_job_early() {
    let (bench, bucket) = (TestBench::new(), MockBucket::start());
    write_job_with_late_shard(&bench, &bucket);
    let run = "run job.toml --workers 2 --set data.cache_mb=100 --set training.patience=1";
    let job = signal_in_evaluation(&bench, &bucket, run);
    assert_eq!(job["checkpoints"][0]["step"], 99, "{job}");
    assert_resumes_to_same_weights(&bench, run);
}

#[test]
#[ignore = "a unit test of the agent covers its core"]
fn long_replacement_on_a_new_node_waits_for_new_keys_and_a_new_job_does_not() {
    let mut streamed = StreamedJob::submit();
    streamed.wait_for_first_steps();
    streamed.bucket.set_outage(Some(Outage::ExpiredToken));
    streamed.site.kill("c");
    streamed.site.add_nodes(&["d"], &[]);
    eventually("the replacement waits", || {
        let job = streamed.site.json(&format!("describe {JOB}")).to_string();
        job.contains("waiting for the store (s3://data/")
    });
    streamed.site.add_nodes(&["e"], &[]);
    let error = streamed.site.convoy("submit job.toml --workers 1 --wait");
    assert_contains_all(&error.unwrap_err(), &["access is denied", "ExpiredToken"]);
    let job = streamed.finish();
    assert_eq!(job["barred_nodes"], Value::Array(Vec::new()));
}

#[test]
#[ignore = "over ten seconds"]
fn long_new_machine_continues_with_the_index_in_the_bucket_and_ignores_added_shards() {
    assert_added_shard_is_ignored(true);
}

#[test]
#[ignore = "starts the workers three times"]
fn long_new_machine_ignores_shards_that_were_added_to_downloaded_data() {
    assert_added_shard_is_ignored(false);
}

#[test]
#[ignore = "starts the workers twice"]
fn long_job_whose_nodes_were_all_replaced_ignores_shards_that_were_added_to_downloaded_data() {
    let mut site = Site::start(&["a"]);
    let bucket = MockBucket::start();
    write_job(&site.laptop(), &bucket);
    let submit = "submit job.toml --workers 1 --set training.epochs=10000 --set data.stream=false \
                  --set training.global_batch=60 --set checkpoints.folder=s3://data/runs";
    let has_object = |part: &str| bucket.keys().iter().any(|key| key.contains(part));
    bucket.set_write_fault("manifest.json", Some(WriteFault::StoresNothing));
    site.convoy(submit).unwrap();
    eventually("the list precedes the first checkpoint", || {
        has_object("/data-list") && has_object("/began-")
    });
    bucket.set_write_fault("", None);
    site.convoy(&format!("pause {JOB}")).unwrap();
    let paused = site.wait_for_job(JOB, "the upload of its last step", |job| {
        job["state"] == "paused" && job["unsaved"]["steps"] == 0
    });
    site.kill("a");
    bucket.put("train-new.tar", b"half an upload".into());
    site.add_nodes(&["b"], &[]);
    site.convoy(&format!("resume {JOB}")).unwrap();
    site.wait_for_job(JOB, "training on the new node", |job| {
        job["generation"] != paused["generation"] && job["workers_training"] == 1
    });
}

fn assert_added_shard_is_ignored(is_streamed: bool) {
    let bucket = MockBucket::start();
    let first = TestBench::new();
    write_job(first.folder.path(), &bucket);
    let run = "run job.toml --workers 1 --resume-or-start --set checkpoints.folder=s3://data/runs \
               --set data.cache_mb=100 --set training.global_batch=60 --set data.test=s3://data/test-0.tar";
    let run_on = |bench: &TestBench, flags: &str| {
        let mut command = bench.command(&format!("{run}{flags} --set data.stream={is_streamed}"));
        command.env("CONVOY_CACHE", bench.folder.path().join("cache"));
        // The command's own download does not use the spec's `[env]`.
        command.envs(bucket.variables());
        let outcome = Run::start(command, bench.folder.path()).wait();
        assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    };
    run_on(&first, " --pause-after-epoch 1");
    bucket.put("train-new.tar", b"half an upload".into());
    bucket.take_reads();

    let second = TestBench::new();
    let spec_path = |bench: &TestBench| bench.folder.path().join("job.toml");
    fs::copy(spec_path(&first), spec_path(&second)).unwrap();
    run_on(&second, "");
    let mut reads = bucket.take_reads();
    reads.retain(|(key, _)| key.starts_with("train-"));
    let fetched: u64 = reads.iter().map(|(_, range)| range.end - range.start).sum();
    let data_bytes = SHARDS * bucket.get("train-0.tar").unwrap().len() as u64;
    assert!(
        fetched < data_bytes * 115 / 100,
        "{fetched} of {data_bytes}"
    );
    run_on(&first, "");
    assert_eq!(second.weights("shards-2"), first.weights(JOB));
}

#[test]
#[ignore = "starts the workers three times"]
fn long_new_machine_names_the_shard_with_a_new_version_and_a_fork_that_continues() {
    let bucket = MockBucket::start();
    let first = TestBench::new();
    write_job(first.folder.path(), &bucket);
    let run = "run job.toml --workers 1 --resume-or-start --set checkpoints.folder=s3://data/runs";
    let pause = format!("{run} --pause-after-epoch 1");
    expect_exit(&bucket, &first, &pause, 0, "paused");
    bucket.enable_versions();
    bucket.put("train-7.tar", bucket.get("train-7.tar").unwrap());

    let second = TestBench::new();
    let spec_path = |bench: &TestBench| bench.folder.path().join("job.toml");
    fs::copy(spec_path(&first), spec_path(&second)).unwrap();
    let outcome = second.start(run).wait();
    assert_eq!(outcome.code, Some(1), "{}", outcome.text);
    assert_contains_all(&outcome.text, &["the job started: s3://data/train-7.tar. "]);
    let mut quoted = outcome.text.split('`');
    let fork = quoted.find_map(|text| text.strip_prefix("convoy fork s3:"));
    expect_exit(
        &bucket,
        &second,
        &format!("fork s3:{}", fork.unwrap()),
        0,
        "finished",
    );
}

#[test]
#[ignore = "trains twice, and waits for the loss of a node"]
fn long_job_by_steps_crosses_the_ends_of_passes_and_outlasts_the_loss_of_a_node() {
    // A pass has 28 steps, and leaves out 12 samples.
    let by_steps = "steps = 70, evaluate_every_steps = 30, global_batch = 21";
    let mut streamed =
        StreamedJob::submit_with(|spec| spec.replace("epochs = 2, global_batch = 6", by_steps));
    streamed.start_outage();
    streamed.site.kill("c");
    let job = streamed.finish();
    assert_eq!(job["evaluations"][2]["step"], 70, "{job:#}");
}

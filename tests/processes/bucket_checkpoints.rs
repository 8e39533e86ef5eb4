//! Tests of `convoy run` with checkpoints in a bucket.

use std::fs;

use convoy_stores::mock::{MockBucket, WriteFault};
use harness::python::ScriptJob;
use harness::{Run, TestBench};

const RUN: &str = "run tiny.toml --workers 1 --resume-or-start";

/// A machine with empty disks. An epoch has ten steps.
fn machine() -> TestBench {
    let bench = TestBench::new();
    let _ = bench.spec(3, |spec| {
        spec.replace("\"checkpoints\"", "\"s3://b/runs\"")
            + "every_epochs = 100\nevery_steps = 17\n"
    });
    bench
}

/// Runs `convoy` with the variables of `bucket`, and checks its exit code and output.
pub(crate) fn expect_exit(
    bucket: &MockBucket,
    bench: &TestBench,
    args: &str,
    code: i32,
    phrase: &str,
) {
    let mut command = bench.command(args);
    command.envs(bucket.variables());
    let outcome = Run::start(command, bench.folder.path()).wait();
    assert_eq!(outcome.code, Some(code), "{args}: {}", outcome.text);
    assert!(outcome.text.contains(phrase), "{args}: {}", outcome.text);
}

/// Marks the only job in the bucket, as a continuation does that waits in a cluster's queue.
fn expect_queued_continuation_to_block_removal(bucket: &MockBucket, bench: &TestBench) {
    let keys = bucket.keys();
    let record = keys.iter().find_map(|key| key.split_once("/record-"));
    let (folder, _) = record.unwrap();
    bucket.put(&format!("{folder}/continued-17"), Vec::new());
    let remove = "rm s3://b/runs/tiny-1 --unfinished";
    expect_exit(bucket, bench, remove, 1, "tiny-1 at step 17");
    expect_exit(bucket, bench, &format!("{remove} --force --dry-run"), 0, "");
}

#[test]
fn new_machine_continues_in_mid_epoch_from_the_bucket_alone() {
    let bucket = MockBucket::start();
    let expect =
        |bench: &_, args: &_, code, text: &_| expect_exit(&bucket, bench, args, code, text);
    let first = machine();
    expect(&first, RUN, 0, "has the final model");
    let weights = first.weights("tiny-1");
    drop(first);
    // As if the machine had vanished during its last upload.
    let keys = bucket.keys();
    bucket.delete(
        keys.iter()
            .find(|key| key.ends_with("-final/manifest.json"))
            .unwrap(),
    );

    let other = machine();
    expect(
        &other,
        &format!("{RUN} --set training.seed=9"),
        1,
        "a different spec",
    );
    let file = other.folder.path().join("data/train-images-idx3-ubyte");
    let mut images = fs::read(&file).unwrap();
    *images.last_mut().unwrap() ^= 1;
    fs::write(file, images).unwrap();
    expect(&other, RUN, 1, "different data");
    expect_queued_continuation_to_block_removal(&bucket, &other);

    let second = machine();
    let patient = format!("{RUN} --set elastic.step_timeout_s=3000");
    expect(&second, &patient, 0, "continuing job tiny-1 after step 17");
    assert_eq!(second.weights("tiny-2"), weights);
    expect(&second, "audit tiny-2", 0, "3 of 3 proven");

    let third = machine();
    expect(&third, RUN, 0, "tiny-2 has already finished");
    expect(&third, "describe s3://b/runs/tiny-2", 0, "finished");
    let successor = "this training is in another job, s3://b/runs/tiny-2.";
    expect(&third, "describe s3://b/runs/tiny-1", 0, successor);
    expect(&third, "checkpoint ls s3://b/runs/tiny-2", 0, "-final");
    expect(&third, "metrics s3://b/runs/tiny-2 -f", 0, "test/accuracy");
    expect(&third, "rm s3://b/runs/tiny-1", 1, "--unfinished");
    expect_removal_to_keep_what_job_2_may_need(&bucket, &third);
    let both = "rm s3://b/runs/tiny-1 s3://b/runs/tiny-2 --unfinished";
    expect(&third, both, 1, "--force");
    let remove = "rm s3://b/runs/tiny-1 --unfinished --models";
    expect(&third, remove, 0, "freed");
    expect(
        &third,
        "fetch s3://b/runs/tiny-2 --best",
        0,
        "tiny-2-step-30",
    );
    expect(&third, "fork s3://b/runs/tiny-2 --step 17", 0, "finished");
    assert_eq!(third.weights("tiny-3"), weights);
    expect(
        &third,
        "rm tiny-3 --work-dir .convoy --models",
        0,
        "s3://b/runs/tiny-3",
    );
    expect(&third, "rm s3://b/runs/tiny-2 --models", 0, "freed");
    assert_eq!(bucket.keys(), [""; 0]);
}

fn take_objects(bucket: &MockBucket, is_taken: impl Fn(&str) -> bool) -> Vec<(String, Vec<u8>)> {
    let keys = bucket.keys().into_iter().filter(|key| is_taken(key));
    let objects = Vec::from_iter(keys.map(|key| (key.clone(), bucket.get(&key).unwrap())));
    assert!(!objects.is_empty());
    objects.iter().for_each(|(key, _)| bucket.delete(key));
    objects
}

/// Job 2 has continued job 1 after step 17, and has finished.
fn expect_removal_to_keep_what_job_2_may_need(bucket: &MockBucket, bench: &TestBench) {
    let is_inherited = |key: &str| key.contains("tiny-2.") && key.contains("/step-00000017");
    let inherited = take_objects(bucket, is_inherited);
    let remove = "rm s3://b/runs/tiny-1 --unfinished";
    expect_exit(bucket, bench, remove, 1, "tiny-1 after step 17");

    let records = take_objects(bucket, |key| {
        key.contains("tiny-2.") && key.contains("/record-")
    });
    bucket.put(&records[0].0, b"unreadable".into());
    let remove = "rm s3://b/runs/tiny-2 --unfinished";
    expect_exit(bucket, bench, remove, 1, "is the best one to keep");
    expect_exit(bucket, bench, &format!("{remove} --force --dry-run"), 0, "");
    for (key, bytes) in inherited.into_iter().chain(records) {
        bucket.put(&key, bytes);
    }
}

/// Copies the folder of job 1, as if another machine had continued it and trained further.
fn add_duplicate_run(bucket: &MockBucket) {
    for key in bucket.keys() {
        let copy = key.replace("tiny-1.", "tiny-7.");
        let copy = copy.replace("step-00", "step-09");
        if !key.contains("/record-") {
            bucket.put(&copy, bucket.get(&key).unwrap());
        }
    }
}

#[test]
fn old_disk_that_returns_notices_the_run_that_came_further() {
    let (bucket, bench) = (MockBucket::start(), machine());
    let endless = format!("{RUN} --set training.epochs=10000");
    let pause = format!("{endless} --pause-after-epoch 1");
    expect_exit(&bucket, &bench, &pause, 0, "");
    add_duplicate_run(&bucket);
    let mut command = bench.command(&endless);
    command.envs(bucket.variables());
    let mut run = Run::start(command, bench.folder.path());
    run.wait_for_line_with("another job is continuing the same training in s3://b/runs/tiny-7.");
}

#[test]
#[ignore = "long"]
fn long_machine_without_any_file_continues_a_script_by_its_address() {
    let code = "plain_model = model\ndef model(hub_token=''): return plain_model()";
    let (Some(mut first), Some(mut second)) = (ScriptJob::tiny(code), ScriptJob::new("")) else {
        return;
    };
    let bucket = MockBucket::start();
    for job in [&mut first, &mut second] {
        let variables = bucket.variables().into_iter();
        job.variables
            .extend(variables.map(|(name, value)| (name, value.into())));
    }
    let run = "run train.toml --workers 1 --set checkpoints.folder=s3://b/runs --set env.TEAM=a";
    let secret = "--set python.parameters.hub_token=a";
    let run = format!("{run} {secret}");
    first.expect(&format!("{run} --pause-after-epoch 1"), 0, &[]);
    for file in ["train.py", "train.toml"] {
        fs::remove_file(second.path(file)).unwrap();
    }
    let resume = "run s3://b/runs/train-1 --workers 1";
    second.expect(resume, 2, &["add --resume"]);
    second.expect(&format!("{resume} --resume"), 1, &["needs TEAM"]);
    let resume = format!("{resume} --resume --set env.TEAM=a");
    second.expect(&resume, 1, &["add --trust"]);
    second.expect(&format!("{resume} --trust"), 1, &["is (masked)"]);
    let resume = format!("{resume} {secret}");
    let changed = format!("{resume} --trust --set training.seed=5");
    second.expect(&changed, 1, &["convoy fork s3://b/runs/train-1"]);
    let paused = format!("{resume} --trust --pause-after-epoch 2");
    second.expect(&paused, 0, &["continuing job train-1"]);
    take_objects(&bucket, |key| {
        key.contains("train-2.") && key.contains("/input-")
    });
    fs::remove_dir_all(second.path(".convoy")).unwrap();
    let inherited = [
        "continuing job train-2",
        "the copy from the job that it continued is used",
    ];
    second.expect(&format!("{resume} --trust"), 0, &inherited);
    second.expect("audit train-3", 0, &["4 of 4 proven"]);
    second.expect(&resume, 1, &["train-3", "has finished"]);
    first.expect(&format!("{run} --resume"), 0, &[]);
    assert_eq!(
        second.bench.weights("train-3"),
        first.bench.weights("train-1")
    );
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_output_files_outlive_their_machine_and_go_only_on_request() {
    let code = "
import os, pathlib
def after_step(model, progress, prompt_key=''):
    pathlib.Path(os.environ['CONVOY_OUTPUT_DIR'], 'step.txt').write_text(str(progress.step))";
    let Some(mut job) = ScriptJob::tiny(code) else {
        return;
    };
    let bucket = MockBucket::start();
    let variables = bucket.variables().into_iter();
    job.variables
        .extend(variables.map(|(name, value)| (name, value.into())));
    let run = "run train.toml --workers 1 --set checkpoints.folder=s3://b/runs";
    let ambiguous = format!("{run} --set python.parameters.prompt_key=question");
    job.expect(&ambiguous, 1, &["is named like a secret"]);
    job.write("login.py", &format!("TOKEN = 'hf_{}'", "qW".repeat(17)));
    job.expect(run, 1, &["there is a secret in \"login.py\""]);
    fs::remove_file(job.path("login.py")).unwrap();
    job.expect(run, 0, &["has the final model"]);
    let keys = bucket.keys();
    let folder = keys.iter().find_map(|key| key.split_once("/record-"));
    let address = format!("s3://b/{}", folder.unwrap().0);
    let (id, _) = address.rsplit_once('/').unwrap().1.split_once('.').unwrap();
    job.expect(&format!("fetch {id} --files --out local"), 0, &[]);

    let other = TestBench::new();
    let expect = |args: &str, phrase| expect_exit(&bucket, &other, args, 0, phrase);
    expect(&format!("fetch {address} --files --out files"), "");
    let fetched = fs::read(other.folder.path().join("files/step.txt")).unwrap();
    assert_eq!(fetched, fs::read(job.path("local/step.txt")).unwrap());
    assert!(keys.iter().any(|key| key.contains("/losses-")), "{keys:?}");
    expect(&format!("rm {address} --models"), "--files` deletes them");
    expect(&format!("rm {address} --unfinished --files"), "freed");
    assert_eq!(bucket.keys(), [""; 0]);
}

#[test]
fn stored_spec_gets_variables_of_the_shell_only_if_it_is_trusted() {
    let (bucket, bench) = (MockBucket::start(), machine());
    let pause = format!(
        "{RUN} --set env.AWS_ACCESS_KEY_ID=mock --set training.epochs=10000 --pause-after-epoch 1"
    );
    expect_exit(&bucket, &bench, &pause, 0, "");
    let resume = "run s3://b/runs/tiny-1 --workers 1 --resume";
    expect_exit(&bucket, &bench, resume, 1, "its [env] would be used");
}

#[test]
fn bucket_that_refuses_writes_is_named_before_the_job_starts() {
    let bucket = MockBucket::start();
    bucket.set_write_fault("", Some(WriteFault::FailsPrecondition));
    let bench = machine();
    expect_exit(&bucket, &bench, RUN, 1, "412 Precondition Failed");
    assert!(!bench.folder.path().join("checkpoints/tiny-1").exists());
}

#[test]
#[ignore = "waits until the run gives up its upload"]
fn long_run_whose_model_was_not_stored_fails_and_keeps_the_earlier_checkpoint() {
    let bucket = MockBucket::start();
    let bench = machine();
    let run = format!("{RUN} --set checkpoints.keep_last=1");
    expect_exit(
        &bucket,
        &bench,
        &format!("{run} --pause-after-epoch 1"),
        0,
        "",
    );
    bucket.set_write_fault("-final/slice", Some(WriteFault::StoresNothing));
    let mut command = bench.command(&run);
    command.envs(bucket.variables());
    let outcome = Run::start(command, bench.folder.path()).wait_long();
    assert_eq!(outcome.code, Some(1), "{}", outcome.text);
    let reason = "but the bucket has no such object";
    assert!(outcome.text.contains(reason), "{}", outcome.text);
    assert!(
        !outcome.text.contains("can read the checkpoint of step"),
        "{}",
        outcome.text
    );

    bucket.set_write_fault("", None);
    expect_exit(&bucket, &machine(), &run, 0, "continuing job tiny-1");
}

#[test]
#[ignore = "waits out the delays between failed starts"]
fn long_job_is_not_continued_on_downloaded_images_that_have_changed() {
    let bucket = MockBucket::start();
    let run = |bench: &TestBench, brightness| {
        let mut png = std::io::Cursor::new(Vec::new());
        let image = image::RgbImage::from_pixel(8, 8, image::Rgb([brightness; 3]));
        image.write_to(&mut png, image::ImageFormat::Png).unwrap();
        for number in 0..8 {
            let key = format!("images/{}/{number}.png", number % 2);
            bucket.put(&key, png.get_ref().clone());
        }
        let spec = r#"
            name = "tiny"
            model = { name = "small_cnn", classes = 2 }
            data = { format = "images", train = "s3://b/images", test = "s3://b/images", image_size = 8 }
            training = { epochs = 2, global_batch = 8, data_shards = 1 }
            optimizer = { name = "sgd", learning_rate = 0.01 }
            checkpoints = { folder = "s3://b/runs" }
        "#;
        fs::write(bench.folder.path().join("tiny.toml"), spec).unwrap();
        let mut command = bench.command(RUN);
        command
            .envs(bucket.variables())
            .env("CONVOY_CACHE", bench.folder.path().join("cache"));
        Run::start(command, bench.folder.path()).wait()
    };
    let first = run(&TestBench::new(), 10);
    assert_eq!(first.code, Some(0), "{}", first.text);
    for key in bucket.keys().iter().filter(|key| key.contains("-final/")) {
        bucket.delete(key);
    }
    let second = TestBench::new();
    let changed = run(&second, 20);
    assert_eq!(changed.code, Some(1), "{}", changed.text);
    assert!(changed.text.contains("trains on"), "{}", changed.text);
    let restored = run(&second, 10);
    assert_eq!(restored.code, Some(0), "{}", restored.text);
    let continued = "after step 1, from s3://b/runs/";
    assert!(restored.text.contains(continued), "{}", restored.text);
}

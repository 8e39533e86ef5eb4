//! Checks that the example specs in `deploy/examples` reach their documented accuracy, and that a
//! job which grows reaches that of a large one.

use std::fs;
use std::io::Cursor;
use std::path::{Path, PathBuf};

use convoy_common::spec::JobSpec;
use convoy_data::Dataset;
use convoy_data::images::layouts::webdataset::append;
use convoy_stores::mock::MockBucket;
use harness::TestBench;
use image::{GrayImage, ImageFormat};

/// Copies the example `name` into `bench`'s folder, with absolute data paths and local checkpoints.
fn example(bench: &TestBench, name: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let data = root.join(".data/fashion-mnist");
    let images = data.join("train-images-idx3-ubyte.gz");
    assert!(
        images.exists(),
        "{} is not there: run `cargo xtask setup`",
        images.display()
    );
    let path = root.join("deploy/examples").join(name);
    let text = fs::read_to_string(&path).unwrap();
    let replace_path = |text: String, from: &str, to: &Path| {
        assert!(
            text.contains(from),
            "{from} is not in {}: mend this test",
            path.display()
        );
        text.replace(from, &to.display().to_string())
    };
    let text = replace_path(text, "../../.data/fashion-mnist", &data);
    let text = replace_path(
        text,
        "../../.convoy/checkpoints",
        &bench.folder.path().join("checkpoints"),
    );
    let copy = bench.folder.path().join(name);
    fs::write(&copy, text).unwrap();
    copy
}

/// Trains with two workers. Returns the final test accuracy in percent, and the output.
fn accuracy(bench: &TestBench, spec: &Path) -> (f64, String) {
    let outcome = bench.run(spec, 2, &[]).wait_long();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    let accuracy = bench.summary()["test_accuracy"].as_f64().unwrap();
    (100.0 * accuracy, outcome.text)
}

fn assert_reaches_accuracy(name: &str, min_percent: f64) {
    let bench = TestBench::new();
    let (accuracy, text) = accuracy(&bench, &example(&bench, name));
    assert!(
        accuracy >= min_percent,
        "{name} reached {accuracy} %, {min_percent} % was promised:\n{text}"
    );
}

/// The mean test accuracy of the short example over some seeds, in percent.
fn mean_accuracy(reproducibility: &str) -> f64 {
    let accuracy_for_seed = |seed: u32| {
        let bench = TestBench::new();
        let spec = example(&bench, "fashion-mnist.toml");
        let text = fs::read_to_string(&spec).unwrap();
        let line = "seed = 1\n";
        assert!(
            text.contains(line),
            "{line:?} is not in the example: mend this test"
        );
        let replacement = format!("seed = {seed}\nreproducibility = \"{reproducibility}\"\n");
        fs::write(&spec, text.replace(line, &replacement)).unwrap();
        let (accuracy, _) = accuracy(&bench, &spec);
        println!("{reproducibility}, seed {seed}: {accuracy} %");
        accuracy
    };
    SEEDS.map(accuracy_for_seed).iter().sum::<f64>() / SEEDS.len() as f64
}

const SEEDS: [u32; 3] = [1, 2, 3];

#[test]
#[ignore = "trains for minutes on two cores"]
fn long_the_short_example_reaches_91_percent() {
    assert_reaches_accuracy("fashion-mnist.toml", 91.0);
}

#[test]
#[ignore = "trains six times, a minute each on two cores"]
fn long_bitwise_is_at_most_0_2_points_worse_than_fast() {
    let (bitwise, fast) = (mean_accuracy("bitwise"), mean_accuracy("fast"));
    assert!(
        fast - bitwise <= 0.2,
        "bitwise reached {bitwise} % in the mean, fast {fast} %"
    );
}

#[test]
#[ignore = "trains for half an hour on two cores"]
fn long_the_full_example_reaches_93_4_percent() {
    assert_reaches_accuracy("fashion-mnist-full.toml", 93.4);
}

/// Uploads the first `samples` images of a split as tar shards.
fn upload_shards(bucket: &MockBucket, name: &str, split: &dyn Dataset, samples: usize) {
    const SHARD_SAMPLES: usize = 1_000;
    for first in (0..samples).step_by(SHARD_SAMPLES) {
        let mut archive = tar::Builder::new(Vec::new());
        for index in first..first + SHARD_SAMPLES {
            let sample = split.get(index, None).unwrap();
            let image = GrayImage::from_raw(28, 28, sample.pixels.to_bytes().into()).unwrap();
            let mut png = Cursor::new(Vec::new());
            image.write_to(&mut png, ImageFormat::Png).unwrap();
            let class = sample.label.unwrap().to_string();
            append(&mut archive, &format!("{index}.png"), png.get_ref()).unwrap();
            append(&mut archive, &format!("{index}.cls"), class.as_bytes()).unwrap();
        }
        bucket.put(
            &format!("{name}-{first}.tar"),
            archive.into_inner().unwrap(),
        );
    }
}

/// Writes `job.toml`, which streams a third of Fashion-MNIST in two data shards.
fn write_streamed_job(bench: &TestBench, bucket: &MockBucket) {
    let text = fs::read(example(bench, "fashion-mnist.toml")).unwrap();
    let data = JobSpec::parse(&text, "example.toml").unwrap().data;
    let splits = convoy_data::open(&data.unwrap(), None).unwrap();
    upload_shards(bucket, "train", &*splits.train, 20_000);
    upload_shards(bucket, "test", &*splits.test, 10_000);
    let mut spec = r#"name = "clothes"
model = { name = "small_cnn" }
training = { epochs = 4, global_batch = 32, data_shards = 2, seed = 1 }
optimizer = { name = "sgd", learning_rate = 0.0125, base_batch = 32, momentum = 0.9 }
schedule = { warmup_epochs = 0.5 }
checkpoints = { folder = "checkpoints" }
[data]
format = "images"
train = "s3://data/train-*.tar"
test = "s3://data/test-*.tar"
image_size = 28
stream = true
[env]
"#
    .to_owned();
    for (name, value) in bucket.variables() {
        spec += &format!("{name} = {value:?}\n");
    }
    fs::write(bench.folder.path().join("job.toml"), spec).unwrap();
}

#[test]
#[ignore = "trains twice, a minute each on two cores"]
fn long_streamed_job_that_grows_fourfold_is_within_a_point_of_one_that_began_large() {
    let (bench, bucket) = (TestBench::new(), MockBucket::start());
    write_streamed_job(&bench, &bucket);
    let large = "--workers 2 --set training.data_shards=8 --set training.global_batch=128";
    for command in [
        "run job.toml --workers 2 --pause-after-epoch 2".to_owned(),
        format!("fork clothes-1 {large}"),
        format!("run job.toml {large}"),
    ] {
        let outcome = bench.start(&command).wait_long();
        assert_eq!(outcome.code, Some(0), "{command}: {}", outcome.text);
    }
    bench.expect("audit clothes-2", 0, "4 of 4 proven");
    let [grown, large] = ["clothes-2", "clothes-3"].map(|job| {
        let job = bench.json(&format!("describe {job}"));
        let last = job["evaluations"].as_array().unwrap().last().unwrap();
        100.0 * last["correct"].as_f64().unwrap() / last["samples"].as_f64().unwrap()
    });
    println!("the fork reached {grown} %, the large job {large} %");
    assert!(large > 85.0 && grown > large - 1.0);
}

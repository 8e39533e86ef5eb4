//! Tests of the commands on data that are streamed from a bucket.
#![allow(
    clippy::unwrap_used,
    reason = "helpers of tests; clippy's allowance reaches only test functions"
)]

#[path = "../../datasets/src/tests/layouts/parquet_writer.rs"]
mod parquet_writer;

use std::fs;
use std::io::Cursor;

use convoy_data::images::layouts::webdataset::append;
use convoy_stores::mock::MockBucket;
use serde_json::json;

use crate::fixture::{CommandOutput, SPEC, TestDir};

const IMAGE_BYTES: usize = 10_000;

/// A bucket, and a machine whose input store holds 1 MB.
struct Lab {
    dir: TestDir,
    bucket: MockBucket,
}

fn image(number: usize) -> Vec<u8> {
    let image = image::RgbImage::from_fn(8, 8, |x, _| {
        [number as u8, (number >> 8) as u8, 30 * x as u8].into()
    });
    let mut bytes = Vec::new();
    image
        .write_to(&mut Cursor::new(&mut bytes), image::ImageFormat::Png)
        .unwrap();
    bytes.resize(IMAGE_BYTES, 0);
    bytes
}

impl Lab {
    fn new() -> Self {
        Self {
            dir: TestDir::new(),
            bucket: MockBucket::start(),
        }
    }

    /// Uploads 20 images, which are numbered from `20 * shard`.
    fn put_shard(&self, name: &str, shard: usize, label: impl Fn(usize) -> String) {
        let mut tar = tar::Builder::new(Vec::new());
        for number in 20 * shard..20 * (shard + 1) {
            append(&mut tar, &format!("{number}.png"), &image(number)).unwrap();
            append(&mut tar, &format!("{number}.cls"), label(number).as_bytes()).unwrap();
        }
        self.bucket
            .put(&format!("pets/{name}"), tar.into_inner().unwrap());
    }

    fn write_spec(&self, model: &str, data: &str) {
        let training = &SPEC[SPEC.find("[training]").unwrap()..];
        let spec = format!(
            "name = 'pets'\n[model]\nname = 'small_cnn'\n{model}\n[data]\nformat = 'images'\nimage_size = 8\nstream = true\n{data}\n{training}"
        );
        fs::write(self.dir.path().join("job.toml"), spec).unwrap();
    }

    /// Returns all output.
    #[track_caller]
    fn expect(&self, arguments: &str, code: i32, texts: &[&str]) -> String {
        let mut command = self.dir.command(&Vec::from_iter(arguments.split(' ')));
        command
            .envs(self.bucket.variables())
            .env("CONVOY_CACHE", self.dir.path().join("store"))
            .env("CONVOY_CACHE_MB", "1");
        let output = CommandOutput::capture(&mut command);
        let text = output.stdout + &output.stderr;
        assert!(
            output.code == Some(code) && texts.iter().all(|part| text.contains(part)),
            "{text}"
        );
        text
    }

    #[track_caller]
    fn assert_fetched_under(&self, images: usize) {
        let reads = self.bucket.take_reads();
        let bytes: u64 = reads.iter().map(|(_, range)| range.end - range.start).sum();
        assert!(bytes < (images * IMAGE_BYTES) as u64, "{bytes} bytes");
    }

    fn is_streamed(&self, spec: &str) -> bool {
        fs::read_to_string(self.dir.path().join(spec))
            .unwrap()
            .contains("stream = true")
    }
}

#[test]
fn new_streams_what_would_not_fit_unless_a_flag_decides() {
    let lab = Lab::new();
    let put = |number: usize| {
        lab.bucket.put(
            &format!("pets/{}/{number}.png", ["cat", "dog"][number % 2]),
            image(number),
        )
    };
    (0..60).for_each(put);
    lab.expect("new s3://lab/pets --out a.toml", 0, &[]);
    lab.expect("new s3://lab/pets --out b.toml --stream", 0, &[]);
    (60..300).for_each(put);
    lab.bucket.take_reads();
    lab.expect(
        "new s3://lab/pets --out c.toml",
        0,
        &[
            "needs 3.0 MB, but the local cache only has room for 1.0 MB",
            "; 2 classes",
        ],
    );
    lab.assert_fetched_under(50);
    assert_eq!(
        ["a.toml", "b.toml", "c.toml"].map(|spec| lab.is_streamed(spec)),
        [false, true, true]
    );
    lab.expect(
        "new s3://lab/pets --no-stream",
        1,
        &["don't fit", "data.stream = true"],
    );
    lab.expect("new data --stream", 2, &["--stream is for URLs"]);
}

#[test]
fn sorted_shards_are_sampled_without_false_counts_or_errors() {
    let lab = Lab::new();
    for (shard, letter) in ('a'..='t').enumerate() {
        lab.put_shard(&format!("train-{letter}.tar"), shard, |_| {
            format!("breed{shard}")
        });
    }
    lab.put_shard("test.tar", 20, |number| format!("breed{}", number % 10));
    let sizes = "about 400 training and 20 test";
    lab.expect(
        "new s3://lab/pets",
        0,
        &["only some shards", sizes, "at least"],
    );
    lab.assert_fetched_under(200);
    lab.write_spec(
        "",
        "root = 's3://lab/pets'\ntrain = 'train-*.tar'\ntest = 'test.tar'",
    );
    let weights = ["1.0"; 20].join(",");
    lab.expect(
        &format!("validate job.toml --set training.class_weights=[{weights}]"),
        0,
        &[sizes, "each data shard shuffles "],
    );
    lab.expect("data show job.toml", 0, &["of about 400 training"]);
    lab.assert_fetched_under(100);
}

#[test]
fn number_of_classes_lets_timm_shards_be_counted() {
    let lab = Lab::new();
    let names = Vec::from_iter((0..20).map(|shard| format!("train-{shard:02}.tar")));
    for (shard, name) in names.iter().enumerate() {
        lab.put_shard(name, shard, |number| (number % 3).to_string());
    }
    let info = json!({"splits": {"train": {"filenames": names, "shard_lengths": vec![20; 20]}}});
    lab.bucket.put("pets/_info.json", info.to_string().into());
    lab.expect("new s3://lab/pets", 0, &["set model.classes to 3 or more"]);
    lab.write_spec(
        "classes = 3",
        "train = 's3://lab/pets/train-*.tar'\ntest = 's3://lab/pets/train-00.tar'",
    );
    let output = lab.expect("validate job.toml", 0, &["shards, 400 training"]);
    assert!(!output.contains("only some shards"), "{output}");
}

#[test]
fn validate_warns_of_small_windows_and_caches_until_its_cures_are_applied() {
    let lab = Lab::new();
    let put = |name: &str, class: fn(usize) -> usize| {
        let row =
            |number| json!({"image": {"bytes": image(number)[..4_000]}, "label": class(number)});
        let file = parquet_writer::parquet_file(&Vec::from_iter((0..700).map(row)), &json!({}));
        lab.bucket.put(name, file.unwrap());
    };
    put("sorted.parquet", |number| number / 350);
    put("mixed.parquet", |number| number % 2);
    let warnings = [
        "set data.shuffle_mb = 2,",
        "set data.cache_mb = 4,",
        "held out by data.test_share",
    ];
    for (file, shuffle_mb, cache_mb, warns) in [
        ("sorted", 1, 1, true),
        ("sorted", 2, 4, false),
        ("mixed", 1, 4, false),
    ] {
        lab.write_spec("", &format!("train = 's3://lab/{file}.parquet'\nshuffle_mb = {shuffle_mb}\ncache_mb = {cache_mb}"));
        let output = lab.expect("validate job.toml", 0, &["the content check covers only"]);
        assert_eq!(
            warnings.map(|warning| output.contains(warning)),
            [warns; 3],
            "{output}"
        );
    }
}

#[test]
fn one_null_mask_does_not_make_new_read_all_masks() {
    let lab = Lab::new();
    let row = |number| {
        let mask = (number != 15).then(|| json!({"bytes": image(number)}));
        json!({"image": {"bytes": image(number)[..300]}, "mask": mask, "label": number % 2})
    };
    let file = parquet_writer::parquet_file(&Vec::from_iter((0..100).map(row)), &json!({}));
    lab.bucket.put("train.parquet", file.unwrap());
    lab.expect("new s3://lab/train.parquet --stream --column label", 0, &[]);
    lab.assert_fetched_under(50);
}

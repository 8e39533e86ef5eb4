//! What released commits wrote for buckets still opens: records of jobs, and indexes of shards.

use std::fs;
use std::path::Path;

use convoy_stores::mock::MockBucket;
use harness::TestFolder;

use crate::release::{Release, convoy_command, read_json, stdout};

const RELEASE: Release = Release("f4179da");

/// What the release's `convoy fetch` printed for the job in `bucket`: steps 13 and 10.
const NEWEST_WEIGHTS: &str = "74e5853ab234c611b716b17e04a98346f3774b80542ef55f41fa94c4c48499ee";
const BEST_WEIGHTS: &str = "5d4ea4d1915e5ca1bd1127c67982f7be3c3b7ac274113fbff124cba18167096e";

/// Trains on the shard in `work/packed`.
pub(crate) const STREAMED_SPEC: &str = r#"
name = "shards"
model = { name = "small_cnn" }
training = { epochs = 1, global_batch = 16, data_shards = 2 }
optimizer = { name = "sgd", learning_rate = 0.01 }
checkpoints = { folder = "checkpoints" }
[data]
format = "images"
train = "s3://b/train-*.tar"
test = "s3://b/train-*.tar"
image_size = 8
stream = true
"#;

/// Each file's key is its path below `folder`.
pub(crate) fn upload(folder: &Path, bucket: &MockBucket) {
    for file in harness::files_below(folder) {
        let bytes = fs::read(folder.join(&file)).unwrap();
        bucket.put(file.to_str().unwrap(), bytes);
    }
}

pub(crate) fn convoy_with_bucket(folder: &Path, bucket: &MockBucket, arguments: &str) -> String {
    stdout(convoy_command(folder, arguments).envs(bucket.variables()))
}

#[test]
fn released_record_names_the_newest_and_the_best_checkpoint() {
    let stored = RELEASE.unpack();
    let bucket = MockBucket::start();
    upload(&stored.path().join("bucket"), &bucket);
    for (flag, weights) in [("", NEWEST_WEIGHTS), ("--best", BEST_WEIGHTS)] {
        let fetch = format!("fetch s3://b/runs/script-1 {flag}");
        let output = convoy_with_bucket(stored.path(), &bucket, &fetch);
        assert!(output.contains(weights), "{output}");
    }
}

#[test]
fn released_shard_is_streamed_by_its_index() {
    let stored = RELEASE.unpack();
    let packed = stored.path().join("work/packed");
    let index_name = "train-000000.tar.index";
    let index = fs::read(packed.join(index_name)).unwrap();
    let (images, _) = convoy_data::stream::parse_index_file(&index).unwrap();
    assert_eq!(images.len(), 64);

    // Training also compares the samples with the checksums in the index.
    let bucket = MockBucket::start();
    upload(&packed, &bucket);
    let project = TestFolder::new();
    fs::write(project.path().join("job.toml"), STREAMED_SPEC).unwrap();
    let run = "run job.toml --workers 1 --summary summary.json";
    convoy_with_bucket(project.path(), &bucket, run);
    let summary = read_json(&project.path().join("summary.json"));
    let audit = summary["audit"].as_str().unwrap();
    assert!(
        audit.starts_with("exactly once: each of 64 samples"),
        "{audit}"
    );
    assert!(bucket.take_reads().iter().any(|(key, _)| key == index_name));
}

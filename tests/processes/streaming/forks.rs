//! Forks of streamed jobs, whose sample order depends on the data shards and on the data's blocks.

use convoy_data::images::layouts::webdataset::append;
use convoy_stores::mock::MockBucket;
use harness::TestBench;

use super::{SHARD_SAMPLES, write_job};
use crate::growth::output;
use crate::inputs::write_image;

const FOUR_SHARDS: &str = "--set training.data_shards=4";

/// Trains `shards-1` on two data shards. A pass has 25 steps, and step 7 has a checkpoint.
fn train_parent(flags: &str) -> (TestBench, MockBucket) {
    let (bench, bucket) = (TestBench::new(), MockBucket::start());
    write_job(bench.folder.path(), &bucket);
    let run = format!(
        "run job.toml --workers 1 --set training.global_batch=24 --set training.data_shards= \
         --set elastic.max_workers=2 --set data.cache_mb=100 --set data.shuffle_mb=2 \
         --set checkpoints.every_steps=7 --set checkpoints.keep_last=16 {flags}"
    );
    bench.expect(run.trim_end(), 0, "");
    (bench, bucket)
}

#[test]
#[ignore = "over ten seconds"]
fn long_other_data_shards_within_a_pass_are_announced_and_not_proven() {
    // Without the pause, the checkpoint of step 25 could be skipped.
    let (bench, _bucket) = train_parent("--pause-after-epoch 1");
    let phrases = [
        "to take each sample once, fork with --step",
        "each of 600 samples in 1 epoch; but epoch 1 is not proven",
        "up to 168 samples repeated and up to 168 samples left out",
    ];
    let fork = "fork shards-1 --step 7 --set elastic.max_workers=4";
    output(&bench, fork, 0, &phrases);
    let fork = format!("fork shards-1 --step 25 {FOUR_SHARDS} --set training.global_batch=48");
    bench.expect(&fork, 0, "each of 600 samples in each of 2 epochs");
}

#[test]
#[ignore = "trains a streamed job twice"]
fn long_end_of_an_epoch_is_within_a_pass_if_the_job_trains_by_steps() {
    let by_steps = "--set training.steps=30 --set training.evaluate_every_steps=7";
    let (bench, _bucket) = train_parent(by_steps);
    let fork = format!("fork shards-1 --step 7 {FOUR_SHARDS}");
    bench.expect(&fork, 0, "up to 168 samples repeated");
}

#[test]
#[ignore = "starts the workers four times"]
fn long_fork_whose_order_differs_for_another_reason_fails_before_it_trains() {
    let (bench, bucket) = train_parent("");
    bench.expect("fork shards-1 --step 7", 0, "finished");
    let run = "run checkpoints/shards-1.fork-7/job.toml --workers 1";
    bench.expect(&format!("{run} {FOUR_SHARDS}"), 1, "in another order");
    // As many samples as before, but smaller ones, so that a block has more of them.
    let image = bench.folder.path().join("image.png");
    let mut archive = tar::Builder::new(Vec::new());
    for sample in 0..SHARD_SAMPLES as u32 {
        write_image(&image, sample);
        let png = std::fs::read(&image).unwrap();
        append(&mut archive, &format!("{sample}.png"), &png).unwrap();
        append(&mut archive, &format!("{sample}.cls"), b"0").unwrap();
    }
    bucket.put("train-7.tar", archive.into_inner().unwrap());
    bench.expect("fork shards-1 --step 7", 1, "in another order");
}

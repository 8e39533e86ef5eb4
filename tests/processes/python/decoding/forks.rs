//! Forks of jobs whose scripts decode their samples.

use super::numbers_job;

/// Two epochs of five steps. Step 4 has a checkpoint.
const PARENT: &str = "--workers 1 --set training.epochs=2 --set checkpoints.every_steps=4 \
                      --set checkpoints.keep_last=16";

/// Step 4 of the parent, after 64 samples, becomes step 1, after 40.
const GROW: &str = "fork train-1 --step 4 --set training.global_batch=40 \
                    --set training.data_shards=8";

#[test]
#[ignore = "trains four jobs"]
fn long_fork_within_an_epoch_grows_and_is_unchanged_by_a_kill() {
    let Some(job) = numbers_job() else {
        return;
    };
    job.train(PARENT);
    let proven = "each of 80 samples in each of 2 epochs";
    job.expect("fork train-1 --step 4", 0, &[proven]);
    assert_eq!(job.bench.weights("train-2"), job.bench.weights("train-1"));

    let phrases = [
        "up to 40 samples repeated and up to 16 samples left out",
        "each of 80 samples in 1 epoch; but epoch 1 is not proven",
    ];
    job.expect(GROW, 0, &phrases);
    // The kill comes in the fork's first step, in the epoch whose order has changed.
    job.write("data/1.kill", "");
    job.expect(&format!("{GROW} --workers 2"), 0, &phrases);
    assert!(!job.path("data/1.kill").exists());
    assert_eq!(job.bench.weights("train-4"), job.bench.weights("train-3"));
}

#[test]
#[ignore = "trains two jobs"]
fn long_fork_that_reorders_mixed_sources_promises_no_exact_step() {
    let Some(job) = numbers_job() else {
        return;
    };
    let sources = "sources = [{ name = 'a', train = 'data/train-0.tar', weight = 1 }, \
                   { name = 'b', train = 'data/train-1.tar', weight = 3 }]";
    let spec = super::NUMBERS_SPEC.replace("train = 'data/train-*.tar'", sources);
    job.write("train.toml", &spec);
    job.train(PARENT);
    let phrases = ["each of data.sources may repeat", "by source"];
    let text = job.expect(GROW, 0, &phrases);
    assert!(!text.contains("to take each sample once"), "{text}");
}

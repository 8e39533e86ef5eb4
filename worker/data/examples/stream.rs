//! Convoy's side of the benchmark `deploy/benchmarks/stream.py`. Loads one epoch of a streamed
//! training split as a worker would, then prints the number of images and the elapsed seconds,
//! including the time to index the data.

use std::error::Error;
use std::sync::Arc;
use std::time::Instant;

use convoy_common::ids::{EpochIndex, ShardIndex, StepIndex};
use convoy_common::partition::EpochPlan;
use convoy_common::spec::DataSpec;
use convoy_data::{BatchMaker, Files, Pipeline, SampleOrdering, Transform, training_requests};

const BATCH: u64 = 32;

fn main() -> Result<(), Box<dyn Error>> {
    let json = std::env::args()
        .nth(1)
        .ok_or("usage: stream DATA_TABLE_AS_JSON")?;
    let spec: DataSpec = serde_json::from_str(&json)?;
    let threads = std::thread::available_parallelism()?.get();
    let start = Instant::now();
    let train = Files::default()
        .for_training()
        .open(&spec, None, None)?
        .train;
    let transform = Transform::training(train.shape(), &[], &[], &spec.augment, 1)?;
    let plan = EpochPlan::new(train.len() as u64, BATCH, 1)?;
    let requests = training_requests(
        &plan,
        EpochIndex(0)..EpochIndex(1),
        &[ShardIndex(0)],
        StepIndex(0),
    );
    let maker = |ordering| BatchMaker::new(Arc::clone(&train), transform.clone(), ordering);
    let shuffled = maker(SampleOrdering::Shuffled { seed: 1 })?.with_windows(plan);
    // The pipeline requires a maker for evaluation batches, but none are requested.
    let unused = maker(SampleOrdering::Sequential)?;
    let pipeline = Pipeline::start_job(shuffled, unused, None, requests, threads, 2 * threads)?;
    let mut images = 0;
    while let Some(batch) = pipeline.next() {
        let batch = batch?;
        images += batch.len();
        pipeline.recycle(batch);
    }
    println!("{images} {}", start.elapsed().as_secs_f64());
    Ok(())
}

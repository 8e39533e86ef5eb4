//! Sets up the data pipeline that produces a worker's training and evaluation batches for the rest
//! of the job.

use std::sync::Arc;

use convoy_common::ids::{EpochIndex, Position, ShardIndex, StepIndex};
use convoy_common::spec::DataFiles;
use convoy_data::{
    Batch, BatchMaker, DataError, Dataset, EvaluationSizes, PinBatch, Pipeline, SampleOrdering,
    Transform, job_requests, training_requests,
};
use convoy_training::{BatchSource, TrainingError};

use super::load::LoadedJob;

/// The number of batches prefetched per data shard.
pub(crate) const BATCHES_AHEAD_PER_SHARD: usize = 3;
/// The default number of data threads. One thread prepares several hundred thousand small images
/// per second.
pub(crate) const DATA_THREADS: usize = 1;
/// Caps the default number of image decoding threads for a GPU, since each holds a batch in memory.
const MAX_DECODING_THREADS: u32 = 16;
/// Larger batches of a classifier outgrow the CPU's caches, and are evaluated no faster.
const MAX_EVALUATION_BATCH: u64 = 250;

/// How the test and validation splits are divided into batches.
///
/// No batch is larger than a data shard of a step, so evaluation fits into the memory in which
/// training does, on any device. The size follows from the spec alone: results don't depend on the
/// number of workers.
pub(super) fn evaluation_sizes(loaded: &LoadedJob) -> EvaluationSizes {
    let shard = loaded.plan.largest_shard();
    EvaluationSizes {
        samples: loaded.splits.test.len() as u64,
        validation_samples: loaded
            .splits
            .validation
            .as_ref()
            .map_or(0, |split| split.len() as u64),
        micro_batch: match loaded.trainer.task().is_classifier {
            // Other tasks keep the size of a shard, because their loss may depend on the batch
            // size.
            false => shard,
            true => shard.min(MAX_EVALUATION_BATCH),
        },
    }
}

/// The batch makers for the training, test and validation splits.
fn batch_makers(
    loaded: &LoadedJob,
) -> Result<(BatchMaker, BatchMaker, Option<BatchMaker>), DataError> {
    let LoadedJob { spec, splits, .. } = loaded;
    let (data, seed) = (&spec.data, spec.training.seed);
    let layout = convoy_training::layout(spec.training.memory_format);
    let shape = splits.train.shape();
    let mut eval_transform = Transform::evaluation(shape, &data.mean, &data.std)?;
    let mut train_transform = match loaded.trainer.task().is_classifier {
        // For other tasks the dataset does the augmentation, since targets such as masks must be
        // transformed along with the image.
        false => eval_transform.clone(),
        true => Transform::training(shape, &data.mean, &data.std, &data.augment, seed)?,
    };
    let mut pin: Option<PinBatch> = None;
    if loaded.trainer.device_type().is_gpu() {
        pin = Some(convoy_training::pin_batch);
        (train_transform, eval_transform) = (
            train_transform.defer_to_gpu(),
            eval_transform.defer_to_gpu(),
        );
    }
    let train = BatchMaker::new(
        Arc::clone(&splits.train),
        train_transform.with_layout(layout),
        SampleOrdering::Shuffled { seed },
    )?
    .with_balancing(loaded.balanced.clone())
    .with_pinning(pin);
    let eval_transform = eval_transform.with_layout(layout);
    let eval_maker = |split: &Arc<dyn Dataset>| {
        BatchMaker::new(
            Arc::clone(split),
            eval_transform.clone(),
            SampleOrdering::Sequential,
        )
        .map(|maker| maker.with_pinning(pin))
    };
    let validation = splits.validation.as_ref().map(eval_maker).transpose()?;
    Ok((train, eval_maker(&splits.test)?, validation))
}

/// The number of threads that prepare batches: as configured, or else several if a GPU would
/// otherwise wait for decoding or augmentation.
fn data_threads(loaded: &LoadedJob) -> usize {
    let spec = &loaded.spec;
    let is_cpu_intensive =
        matches!(spec.data.files, DataFiles::Images(_)) || spec.data.augment.needs_pipeline();
    match spec.training.data_threads {
        Some(threads) => threads as usize,
        None if is_cpu_intensive && loaded.trainer.device_type().is_gpu() => {
            let cpus =
                convoy_process::cpus_per_slot(1).saturating_mul(spec.training.gpus_per_worker());
            // One CPU is left to the thread that launches kernels.
            cpus.saturating_sub(1).clamp(1, MAX_DECODING_THREADS) as usize
        }
        None => DATA_THREADS,
    }
}

/// Builds the batch of one data shard for `step`, whichever worker owns the shard.
///
/// # Errors
/// See [`start_pipeline`].
pub(super) fn shard_batch(
    loaded: &LoadedJob,
    step: StepIndex,
    shard: ShardIndex,
) -> Result<Batch, TrainingError> {
    let (train, test, validation) = batch_makers(loaded)?;
    let epochs = EpochIndex(0)..EpochIndex(loaded.timeline.epochs);
    let requests = training_requests(&loaded.plan, epochs, &[shard], step).take(1);
    let (threads, depth) = (1, 1);
    Pipeline::start_job(train, test, validation, requests, threads, depth)?.next_batch()
}

/// Starts a pipeline that yields the batches from `start` to the end of the job: each epoch, then
/// its evaluation.
///
/// # Errors
/// If the data does not match the spec, or a thread can't be spawned.
pub(super) fn start_pipeline(
    loaded: &LoadedJob,
    shards: &[ShardIndex],
    start: Position,
) -> Result<Pipeline, DataError> {
    let (train, test, validation) = batch_makers(loaded)?;
    let LoadedJob { plan, timeline, .. } = loaded;
    let requests = job_requests(
        plan,
        EpochIndex(0)..EpochIndex(timeline.epochs),
        shards,
        start.step,
        start.phase,
        evaluation_sizes(loaded),
    );
    let threads = data_threads(loaded);
    tracing::info!(threads, "data threads start");
    let depth = (BATCHES_AHEAD_PER_SHARD * shards.len().max(1)).max(threads);
    Pipeline::start_job(train, test, validation, requests, threads, depth)
}

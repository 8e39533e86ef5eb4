//! The batches of everything that is left to do.

use std::sync::Arc;

use convoy_common::ids::{EpochIndex, Position, ShardIndex, StepIndex};
use convoy_common::spec::DataFiles;
use convoy_data::{
    Batch, BatchMaker, DataError, Dataset, EvaluationSizes, PinBatch, Pipeline, SampleOrdering,
    Transform, job_requests, training_requests,
};
use convoy_training::{BatchSource, TrainingError};

use super::load::Loaded;

/// Batches that are prepared ahead of each of a worker's shards.
pub(crate) const BATCHES_AHEAD_PER_SHARD: usize = 3;
/// Threads that prepare batches: one prepares some hundred thousand small images a second.
pub(crate) const DATA_THREADS: usize = 1;
/// Limits the default for threads that decode photographs for a GPU: each holds a batch in memory.
const MAX_DECODING_THREADS: u32 = 16;
/// Larger batches of a classifier outgrow the CPU's caches, and are evaluated no faster.
const MAX_EVALUATION_BATCH: u64 = 250;

/// How test and validation split are cut.
///
/// No batch is larger than a data shard of a step, so evaluation fits into the memory in which
/// training does, on any device. The size follows from the spec alone: results don't depend on the
/// number of workers.
pub(super) fn evaluation(loaded: &Loaded) -> EvaluationSizes {
    let shard = loaded.plan.largest_shard();
    EvaluationSizes {
        samples: loaded.splits.test.len() as u64,
        validation_samples: loaded
            .splits
            .validation
            .as_ref()
            .map_or(0, |split| split.len() as u64),
        micro_batch: match loaded.trainer.task().is_classifier {
            // Some losses depend on the batch.
            false => shard,
            true => shard.min(MAX_EVALUATION_BATCH),
        },
    }
}

/// Of the training, the test and the validation split.
fn makers(loaded: &Loaded) -> Result<(BatchMaker, BatchMaker, Option<BatchMaker>), DataError> {
    let Loaded { spec, splits, .. } = loaded;
    let (data, seed) = (&spec.data, spec.training.seed);
    let layout = convoy_training::layout(spec.training.memory_format);
    let shape = splits.train.shape();
    let mut plain = Transform::evaluation(shape, &data.mean, &data.std)?;
    let mut changed = match loaded.trainer.task().is_classifier {
        // Its dataset moves images, since targets have to follow.
        false => plain.clone(),
        true => Transform::training(shape, &data.mean, &data.std, &data.augment, seed)?,
    };
    let mut pin: Option<PinBatch> = None;
    if loaded.trainer.device_type().is_gpu() {
        pin = Some(convoy_training::pin_batch);
        (changed, plain) = (changed.defer_to_gpu(), plain.defer_to_gpu());
    }
    let train = BatchMaker::new(
        Arc::clone(&splits.train),
        changed.with_layout(layout),
        SampleOrdering::Shuffled { seed },
    )?
    .with_balancing(loaded.balanced.clone())
    .with_pinning(pin);
    let plain = plain.with_layout(layout);
    let evaluated = |split: &Arc<dyn Dataset>| {
        BatchMaker::new(Arc::clone(split), plain.clone(), SampleOrdering::Sequential)
            .map(|maker| maker.with_pinning(pin))
    };
    let validation = splits.validation.as_ref().map(evaluated).transpose()?;
    Ok((train, evaluated(&splits.test)?, validation))
}

fn data_threads(loaded: &Loaded) -> usize {
    let spec = &loaded.spec;
    let is_costly =
        matches!(spec.data.files, DataFiles::Images(_)) || spec.data.augment.needs_pipeline();
    match spec.training.data_threads {
        Some(threads) => threads as usize,
        None if is_costly && loaded.trainer.device_type().is_gpu() => {
            let cpus =
                convoy_process::cpus_per_slot(1).saturating_mul(spec.training.gpus_per_worker());
            // One CPU is left to the thread that launches kernels.
            cpus.saturating_sub(1).clamp(1, MAX_DECODING_THREADS) as usize
        }
        None => DATA_THREADS,
    }
}

/// One data shard of the step that follows on so many completed ones, whoever owns it.
///
/// # Errors
/// As [`batches`].
pub(super) fn shard_batch(
    loaded: &Loaded,
    step: StepIndex,
    shard: ShardIndex,
) -> Result<Batch, TrainingError> {
    let (train, test, validation) = makers(loaded)?;
    let epochs = EpochIndex(0)..EpochIndex(loaded.course.epochs);
    let requests = training_requests(&loaded.plan, epochs, &[shard], step).take(1);
    Pipeline::start_job(train, test, validation, requests, 1, 1)?.next_batch()
}

/// From a position to the job's end, in order: epochs and the evaluations after them.
///
/// # Errors
/// If data and spec don't fit, or the operating system gives no thread.
pub(super) fn batches(
    loaded: &Loaded,
    shards: &[ShardIndex],
    start: Position,
) -> Result<Pipeline, DataError> {
    let (train, test, validation) = makers(loaded)?;
    let Loaded { plan, course, .. } = loaded;
    let requests = job_requests(
        plan,
        EpochIndex(0)..EpochIndex(course.epochs),
        shards,
        start.step,
        start.phase,
        evaluation(loaded),
    );
    let threads = data_threads(loaded);
    tracing::info!(threads, "data threads start");
    let depth = (BATCHES_AHEAD_PER_SHARD * shards.len().max(1)).max(threads);
    Pipeline::start_job(train, test, validation, requests, threads, depth)
}

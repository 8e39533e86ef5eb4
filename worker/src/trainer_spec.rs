//! From a job spec to what a trainer is made from, for training and for estimates of its memory.

use anyhow::Context;
use convoy_common::memory::{MemoryEstimate, MemoryQuery};
use convoy_common::schedule::Schedule;
use convoy_common::spec::{JobSpec, ModelSpec};
use convoy_data::ImageShape;
use convoy_torch::DeviceType;
use convoy_training::{LossFunction, MemorySpec, TrainerSpec, estimate_memory};

use crate::line;

/// What follows from a job's data.
#[derive(Clone, Copy)]
pub(crate) struct Batches {
    pub(crate) shape: ImageShape,
    pub(crate) steps_per_epoch: u64,
    /// Of the largest data shard.
    pub(crate) shard_samples: u64,
}

pub(crate) fn trainer_spec(
    spec: &JobSpec,
    model: ModelSpec,
    batches: Batches,
    processor: DeviceType,
) -> TrainerSpec {
    let training = &spec.training;
    let stages = if processor.is_gpu() {
        training.gpus_per_worker()
    } else {
        1
    };
    TrainerSpec {
        device_type: processor,
        augment: spec.data.augment.clone(),
        model,
        shape: batches.shape,
        seed: training.seed,
        precision: training.precision,
        reproducibility: training.reproducibility,
        data_shards: spec.data_shards(),
        memory_format: training.memory_format,
        loss: LossFunction::from_spec(training),
        class_names: Vec::new(),
        class_weights: training.class_weights.clone(),
        optimizer: spec.optimizer.clone(),
        schedule: Schedule::from_spec(spec, batches.steps_per_epoch),
        memory: MemorySpec {
            recompute: training.recompute,
            stages: stages as usize,
            shard_samples: usize::try_from(batches.shard_samples).unwrap_or(usize::MAX),
            device_bytes: processor
                .is_gpu()
                .then(convoy_collective::gpu_memory_bytes)
                .and_then(Result::ok),
        },
    }
}

/// `convoy-worker estimate`: answers one [`MemoryQuestion`] with an estimate, or with why there is none.
pub(crate) fn serve_estimate() -> anyhow::Result<()> {
    let question: MemoryQuery = line::next()?.context("no question came")?;
    convoy_torch::check_library()?;
    line::tell(&estimate(question).map_err(|error| format!("{error:#}")))
}

fn estimate(question: MemoryQuery) -> anyhow::Result<MemoryEstimate> {
    let [channels, height, width] = question.images;
    let batches = Batches {
        shape: ImageShape {
            channels,
            height,
            width,
        },
        steps_per_epoch: 1,
        shard_samples: question.shard_samples,
    };
    let processor = match question.on_gpus {
        true => DeviceType::Gpu,
        false => DeviceType::Cpu,
    };
    let model = ModelSpec {
        init: None,
        ..question.model
    };
    let mut spec = trainer_spec(
        &JobSpec::from_json(&question.spec_json)?,
        model,
        batches,
        processor,
    );
    let local = spec.memory.device_bytes.filter(|_| question.uses_local_gpu);
    spec.memory.device_bytes = question.device_bytes.or(local);
    Ok(estimate_memory(&spec)?)
}

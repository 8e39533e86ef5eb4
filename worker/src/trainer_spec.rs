//! Builds a [`TrainerSpec`] from a job spec, for training and for memory estimates.

use anyhow::Context;
use convoy_common::memory::{MemoryEstimate, MemoryQuery};
use convoy_common::schedule::Schedule;
use convoy_common::spec::{JobSpec, ModelSpec};
use convoy_data::ImageShape;
use convoy_torch::DeviceType;
use convoy_training::{LossFunction, MemorySpec, TrainerSpec, estimate_memory};

use crate::json_lines;

/// The sizes that are derived from a job's dataset.
#[derive(Clone, Copy)]
pub(crate) struct BatchGeometry {
    pub(crate) shape: ImageShape,
    pub(crate) steps_per_epoch: u64,
    /// The number of samples in the largest data shard.
    pub(crate) shard_samples: u64,
}

pub(crate) fn trainer_spec(
    spec: &JobSpec,
    model: ModelSpec,
    batch_geometry: BatchGeometry,
    device: DeviceType,
) -> TrainerSpec {
    let training = &spec.training;
    let stages = if device.is_gpu() {
        training.gpus_per_worker()
    } else {
        1
    };
    TrainerSpec {
        device_type: device,
        augment: spec.data.augment.clone(),
        model,
        shape: batch_geometry.shape,
        seed: training.seed,
        precision: training.precision,
        reproducibility: training.reproducibility,
        data_shards: spec.data_shards(),
        memory_format: training.memory_format,
        loss: LossFunction::from_spec(training),
        class_names: Vec::new(),
        class_weights: training.class_weights.clone(),
        optimizer: spec.optimizer.clone(),
        schedule: Schedule::from_spec(spec, batch_geometry.steps_per_epoch),
        memory: MemorySpec {
            recompute: training.recompute,
            stages: stages as usize,
            shard_samples: usize::try_from(batch_geometry.shard_samples).unwrap_or(usize::MAX),
            device_bytes: device
                .is_gpu()
                .then(convoy_collective::gpu_memory_bytes)
                .and_then(Result::ok),
        },
    }
}

/// `convoy-worker estimate`: reads one [`MemoryQuery`] and prints an estimate or an error.
pub(crate) fn serve_estimate() -> anyhow::Result<()> {
    let query: MemoryQuery = json_lines::receive()?.context("no request was received")?;
    convoy_torch::check_library()?;
    json_lines::send(&estimate(query).map_err(|error| format!("{error:#}")))
}

fn estimate(query: MemoryQuery) -> anyhow::Result<MemoryEstimate> {
    let [channels, height, width] = query.images;
    let batch_geometry = BatchGeometry {
        shape: ImageShape {
            channels,
            height,
            width,
        },
        steps_per_epoch: 1,
        shard_samples: query.shard_samples,
    };
    let device = match query.on_gpus {
        true => DeviceType::Gpu,
        false => DeviceType::Cpu,
    };
    let model = ModelSpec {
        init: None,
        ..query.model
    };
    let mut spec = trainer_spec(
        &JobSpec::from_json(&query.spec_json)?,
        model,
        batch_geometry,
        device,
    );
    // A memory size in the query takes precedence over that of the local GPU.
    let local_gpu_bytes = spec.memory.device_bytes.filter(|_| query.uses_local_gpu);
    spec.memory.device_bytes = query.device_bytes.or(local_gpu_bytes);
    Ok(estimate_memory(&spec)?)
}

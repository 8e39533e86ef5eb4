//! Builds a [`TrainerSpec`] from a job spec, for training and for memory estimates.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::memory::{MemoryEstimate, MemoryQuery};
use convoy_common::schedule::Schedule;
use convoy_common::spec::{JobSpec, ModelSpec};
use convoy_data::ImageShape;
use convoy_engine::EngineError;
use convoy_graph_training::{LossFunction, MemorySpec, TrainerSpec, estimate_memory};
use convoy_torch::DeviceType;

use crate::engine::engine_error;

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
) -> Result<TrainerSpec, EngineError> {
    let (Some(data), Some(optimizer)) = (&spec.data, &spec.optimizer) else {
        let headline = "this worker can't run a Python script";
        return Err(EngineError::Fatal(Diagnostic::error(
            Code::WRONG_JOB_KIND,
            headline,
        )));
    };
    let training = &spec.training;
    let stages = if device.is_gpu() {
        training.gpus_per_worker()
    } else {
        1
    };
    Ok(TrainerSpec {
        device_type: device,
        augment: data.augment.clone(),
        model,
        shape: batch_geometry.shape,
        seed: training.seed,
        precision: training.precision,
        reproducibility: training.reproducibility,
        data_shards: spec.data_shards(),
        memory_format: training.memory_format,
        loss: LossFunction::from_spec(training),
        // `build_trainer` fills these in from the dataset.
        class_names: Vec::new(),
        class_weights: training.class_weights.clone(),
        optimizer: optimizer.clone(),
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
    })
}

/// Estimates the memory that a worker of a job needs.
pub fn estimate(query: MemoryQuery) -> Result<MemoryEstimate, EngineError> {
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
        &JobSpec::from_json(&query.spec_json).map_err(EngineError::fatal)?,
        model,
        batch_geometry,
        device,
    )?;
    // A memory size in the query takes precedence over that of the local GPU.
    let local_gpu_bytes = spec.memory.device_bytes.filter(|_| query.uses_local_gpu);
    spec.memory.device_bytes = query.device_bytes.or(local_gpu_bytes);
    estimate_memory(&spec).map_err(engine_error)
}

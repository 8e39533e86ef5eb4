//! How much memory a step needs, and what gives it more: activations that are computed twice, and
//! stages on several GPUs. All follows from one traced forward pass on the CPU.

mod activations;
mod advice;
mod stages;

use std::ops::Range;

use convoy_common::memory::{DeviceMemory, MemoryEstimate, MemoryShortage};
use convoy_common::spec::{Freeze, MemoryFormat, OptimizerName, Precision, Reproducibility};
use tch::{Device, Kind, TchError, Tensor};

use self::activations::Activations;
use self::stages::Weights;
use crate::error::TrainingError;
use crate::fields::{self, Fields};
use crate::memory_format::image_strides;
use crate::model::{Model, TracedPass};
use crate::trainer_spec::TrainerSpec;

/// The fewest that BatchNorm takes.
const TRACED_SAMPLES: usize = 2;

/// What a worker has and uses for a large network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemorySpec {
    /// `training.recompute`.
    pub recompute: bool,
    /// One for each device; 1 on a CPU.
    pub stages: usize,
    /// Of the largest data shard.
    pub shard_samples: usize,
    /// The memory of one device, if that is known.
    pub device_bytes: Option<u64>,
}

impl Default for MemorySpec {
    fn default() -> Self {
        Self {
            recompute: false,
            stages: 1,
            shard_samples: TRACED_SAMPLES,
            device_bytes: None,
        }
    }
}

/// What is known of a network's needs, for any [`MemorySpec`].
struct Needs<'s> {
    spec: &'s TrainerSpec,
    weights: Weights,
    pass: TracedPass,
    /// Of the images, fields and outputs of the traced pass.
    batch_bytes: u64,
}

/// Where everything lies for one [`MemorySpec`].
struct Arrangement {
    /// The first call of each stage but the first.
    boundaries: Vec<usize>,
    /// The calls that are computed twice.
    segments: Vec<Range<usize>>,
    devices: Vec<DeviceMemory>,
}

/// What a worker of this job would need. It takes no GPU, and the weights once in main memory.
///
/// # Errors
/// If the network can't be built or run.
pub fn estimate_memory(spec: &TrainerSpec) -> Result<MemoryEstimate, TrainingError> {
    let needs = Needs::trace(&spec.build_model()?, spec)?;
    let (shortage, devices) = match needs.arrange(spec.memory) {
        Ok(Arrangement { devices, .. }) => (needs.shortage(&devices), devices),
        Err(TrainingError::Memory(message)) => {
            let is_certain = true;
            (
                Some(MemoryShortage {
                    is_certain,
                    message,
                }),
                Vec::new(),
            )
        }
        Err(error) => return Err(error),
    };
    Ok(MemoryEstimate {
        devices,
        device_bytes: spec.memory.device_bytes,
        shortage,
    })
}

/// Gives each tensor of a model on the CPU its stage, and chooses what is computed twice.
pub(crate) fn arrange(model: &mut Model, spec: &TrainerSpec) -> Result<(), TrainingError> {
    let memory = spec.memory;
    let is_too_large = |device: &DeviceMemory| {
        let lasting = device.weights + device.optimizer + device.gradients;
        memory.device_bytes.is_some_and(|bytes| lasting > bytes)
    };
    let all = Weights::new(model).on_stages(&[], spec);
    if memory.stages == 1 && !memory.recompute && !all.iter().any(is_too_large) {
        return Ok(());
    }
    let needs = Needs::trace(model, spec)?;
    let arrangement = needs.arrange(memory)?;
    let shortage = needs.shortage(&arrangement.devices);
    if let Some(shortage) = shortage.filter(|_| arrangement.devices.iter().any(is_too_large)) {
        return Err(TrainingError::Memory(shortage.message));
    }
    for (stage, device) in arrangement.devices.iter().enumerate() {
        tracing::info!(stage, memory = %device, "estimated");
    }
    let stage = |name: &str| needs.weights.stage(name, &arrangement.boundaries);
    model.registry.assign_stages(stage);
    Ok(model.recompute(&arrangement.segments)?)
}

impl<'s> Needs<'s> {
    fn trace(model: &Model, spec: &'s TrainerSpec) -> Result<Self, TrainingError> {
        let traced = || -> Result<_, TchError> {
            // In channels_last a CPU would use kernels that a GPU does not have.
            let format = match spec.processor.is_gpu() {
                true => MemoryFormat::Contiguous,
                false => spec.memory_format,
            };
            let image = spec.shape;
            let shape = [TRACED_SAMPLES, image.channels, image.height, image.width];
            let (shape, options) = (shape.map(|side| side as i64), (Kind::Float, Device::Cpu));
            let images =
                Tensor::f_empty_strided(shape, image_strides(format, shape), options)?.f_zero_()?;
            let values = fields::fixed(&model.task, TRACED_SAMPLES);
            let Fields { inputs, targets } = Fields::of(&model.task, &values, Device::Cpu)?;
            let stays_frozen =
                spec.model.freeze == Freeze::Backbone && spec.model.freeze_epochs.is_none();
            let _no_grad = stays_frozen.then(tch::no_grad_guard);
            let pass = model.trace(&images, &inputs, &targets)?;
            let given = [&images].into_iter().chain(&inputs).chain(&targets);
            Ok((given.map(bytes_of).sum::<u64>() + pass.output_bytes, pass))
        };
        let (batch_bytes, pass) = traced().map_err(|source| TrainingError::Torch {
            operation: "run the network",
            source,
        })?;
        Ok(Self {
            spec,
            weights: Weights::new(model),
            pass,
            batch_bytes,
        })
    }

    fn arrange(&self, memory: MemorySpec) -> Result<Arrangement, TrainingError> {
        let batch = memory.shard_samples as f64 / TRACED_SAMPLES as f64;
        let scale = if self.spec.casts() {
            batch / 2.0
        } else {
            batch
        };
        let mut activations = Activations::new(&self.pass.network, scale);
        let loss = match &self.pass.loss {
            Some(loss) => Activations::new(loss, batch).whole_peak(),
            // Of cross-entropy: the logarithms of the probabilities, and two gradients.
            None => (3.0 * batch * self.pass.output_bytes as f64) as u64,
        };
        let mut on_first = (batch * self.batch_bytes as f64) as u64;
        match memory.stages {
            1 => activations.add_to_end(loss),
            _ => on_first += loss,
        }
        let boundaries = self.weights.boundaries(&activations, memory, self.spec)?;
        let mut devices = self.weights.on_stages(&boundaries, self.spec);
        let starts = [0].into_iter().chain(boundaries.iter().copied());
        let ends = boundaries.iter().copied().chain([activations.calls()]);
        let mut segments = Vec::new();
        for (device, calls) in devices.iter_mut().zip(starts.zip(ends)) {
            let plan = activations.plan(calls.0..calls.1, memory.recompute);
            segments.extend(plan.segments);
            let peak = match memory.stages {
                // Gradients that wait to be added take the place of activations as backward goes on.
                1 => device.activations.max(plan.peak),
                _ => device.activations + plan.peak,
            };
            device.activations = peak + std::mem::take(&mut on_first);
        }
        Ok(Arrangement {
            boundaries,
            segments,
            devices,
        })
    }
}

impl TrainerSpec {
    fn casts(&self) -> bool {
        match self.precision {
            Precision::F32 | Precision::Tf32 => false,
            Precision::Bf16 | Precision::F16 => true,
        }
    }

    /// What so many bytes of parameters take in training, without the activations.
    fn memory_of_parameters(&self, bytes: u64) -> DeviceMemory {
        let states = match self.optimizer.name {
            OptimizerName::Sgd => u64::from(self.optimizer.momentum > 0.0),
            OptimizerName::AdamW => 2,
            OptimizerName::Lars => 1,
        };
        // A GPU keeps each gradient of a shard until its end, and makes integers in memory of their own.
        let sums = 1 + u64::from(
            self.processor.is_gpu() && self.reproducibility == Reproducibility::Bitwise,
        );
        let waiting = if self.processor.is_gpu() { sums } else { 0 };
        DeviceMemory {
            weights: bytes + if self.casts() { bytes / 2 } else { 0 },
            optimizer: (states + u64::from(self.optimizer.ema_decay.is_some())) * bytes,
            gradients: sums * bytes,
            activations: waiting * bytes,
        }
    }
}

pub(crate) fn bytes_of(tensor: &Tensor) -> u64 {
    (tensor.numel() * tensor.kind().elt_size_in_bytes()) as u64
}

/// At most `count` of `candidates`, which are ascending: of each run of them the cheapest.
fn thinned(candidates: &[usize], count: usize, cost: impl Fn(usize) -> u64) -> Vec<usize> {
    let runs = candidates.chunks(candidates.len().div_ceil(count).max(1));
    let cheapest = runs.filter_map(|run| run.iter().copied().min_by_key(|one| cost(*one)));
    cheapest.collect()
}

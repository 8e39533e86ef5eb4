//! Estimates the memory that a step needs, and plans how to fit a large network: by recomputing
//! activations in the backward pass, and by splitting it into stages on several GPUs. Everything is
//! derived from one traced forward pass on the CPU.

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

/// The batch size of the traced pass: the smallest that BatchNorm accepts.
const TRACED_SAMPLES: usize = 2;

/// A worker's memory budget and memory-saving settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemorySpec {
    /// Whether activations are recomputed in the backward pass (`training.recompute`).
    pub recompute: bool,
    /// The number of stages that the network is split into, one per device; 1 on a CPU.
    pub stages: usize,
    /// The sample count of the largest data shard.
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

/// A network's traced memory use, from which a plan for any [`MemorySpec`] can be made.
struct MemoryProfile<'s> {
    spec: &'s TrainerSpec,
    weights: Weights,
    pass: TracedPass,
    /// The size of the images, fields and outputs of the traced pass.
    batch_bytes: u64,
}

/// The stages and recomputed segments chosen for one [`MemorySpec`].
struct MemoryPlan {
    /// The first call of each stage but the first.
    boundaries: Vec<usize>,
    /// The call ranges that the backward pass recomputes.
    segments: Vec<Range<usize>>,
    devices: Vec<DeviceMemory>,
}

/// Estimates the memory of one worker of this job. Needs no GPU, only one copy of the weights in
/// host memory.
///
/// # Errors
/// If the network can't be built or run.
pub fn estimate_memory(spec: &TrainerSpec) -> Result<MemoryEstimate, TrainingError> {
    let profile = MemoryProfile::trace(&spec.build_model()?, spec)?;
    let (shortage, devices) = match profile.plan(spec.memory) {
        Ok(MemoryPlan { devices, .. }) => (profile.shortage(&devices), devices),
        Err(TrainingError::Memory(error)) => {
            let is_certain = true;
            let shortage = advice::Shortage { is_certain, error };
            (Some(shortage), Vec::new())
        }
        Err(error) => return Err(error),
    };
    Ok(MemoryEstimate {
        devices,
        device_bytes: spec.memory.device_bytes,
        shortage: shortage.map(MemoryShortage::from),
    })
}

/// Assigns each tensor of `model`, which is still on the CPU, to a stage, and selects the segments
/// to recompute.
pub(crate) fn apply_memory_plan(
    model: &mut Model,
    spec: &TrainerSpec,
) -> Result<(), TrainingError> {
    let memory = spec.memory;
    let is_too_large = |device: &DeviceMemory| {
        let persistent = device.weights + device.optimizer + device.gradients;
        memory.device_bytes.is_some_and(|bytes| persistent > bytes)
    };
    // Tracing costs a forward pass, so skip it if there is nothing to plan or to reject.
    let single_device = Weights::new(model).memory_by_stage(&[], spec);
    if memory.stages == 1 && !memory.recompute && !single_device.iter().any(is_too_large) {
        return Ok(());
    }
    let profile = MemoryProfile::trace(model, spec)?;
    let memory_plan = profile.plan(memory)?;
    let shortage = profile.shortage(&memory_plan.devices);
    // Activations are only estimated, so reject the job only if it is too large without them.
    if let Some(shortage) = shortage
        && memory_plan.devices.iter().any(is_too_large)
    {
        return Err(TrainingError::Memory(shortage.error));
    }
    for (stage, device) in memory_plan.devices.iter().enumerate() {
        tracing::info!(stage, memory = %device, "estimated");
    }
    let stage = |name: &str| profile.weights.stage(name, &memory_plan.boundaries);
    model.registry.assign_stages(stage);
    Ok(model.recompute(&memory_plan.segments)?)
}

impl<'s> MemoryProfile<'s> {
    fn trace(model: &Model, spec: &'s TrainerSpec) -> Result<Self, TrainingError> {
        let run_trace = || -> Result<_, TchError> {
            // The trace always runs on the CPU. For a GPU job, avoid channels_last: it would select
            // Convoy's CPU kernels, which save other tensors than the GPU's.
            let format = match spec.device_type.is_gpu() {
                true => MemoryFormat::Contiguous,
                false => spec.memory_format,
            };
            let image = spec.shape;
            let shape = [TRACED_SAMPLES, image.channels, image.height, image.width];
            let (shape, options) = (shape.map(|side| side as i64), (Kind::Float, Device::Cpu));
            let images =
                Tensor::f_empty_strided(shape, image_strides(format, shape), options)?.f_zero_()?;
            let values = fields::dummy_values(&model.task, TRACED_SAMPLES);
            let Fields { inputs, targets } =
                Fields::from_values(&model.task, &values, Device::Cpu)?;
            let stays_frozen =
                spec.model.freeze == Freeze::Backbone && spec.model.freeze_epochs.is_none();
            let _no_grad = stays_frozen.then(tch::no_grad_guard);
            let pass = model.trace(&images, &inputs, &targets)?;
            let batch_tensors = [&images].into_iter().chain(&inputs).chain(&targets);
            Ok((
                batch_tensors.map(tensor_bytes).sum::<u64>() + pass.output_bytes,
                pass,
            ))
        };
        let (batch_bytes, pass) =
            run_trace().map_err(|source| TrainingError::torch("run the model", source))?;
        Ok(Self {
            spec,
            weights: Weights::new(model),
            pass,
            batch_bytes,
        })
    }

    /// Chooses the stage boundaries, then the segments to recompute within each stage, and adds up
    /// the memory of each device.
    fn plan(&self, memory: MemorySpec) -> Result<MemoryPlan, TrainingError> {
        let batch_scale = memory.shard_samples as f64 / TRACED_SAMPLES as f64;
        // `scale` converts traced sizes to those of a real shard. The trace is in f32, and autocast
        // halves the activations.
        let scale = if self.spec.uses_autocast() {
            batch_scale / 2.0
        } else {
            batch_scale
        };
        let mut activations = Activations::new(&self.pass.network, scale);
        let loss_bytes = match &self.pass.loss {
            Some(loss) => Activations::new(loss, batch_scale).peak_without_recompute(),
            // Cross-entropy needs the log-probabilities and two gradients.
            None => (3.0 * batch_scale * self.pass.output_bytes as f64) as u64,
        };
        // The batch is on the first device, and so is the loss of a network with several stages.
        let mut first_device_bytes = (batch_scale * self.batch_bytes as f64) as u64;
        match memory.stages {
            1 => activations.add_to_end(loss_bytes),
            _ => first_device_bytes += loss_bytes,
        }
        let boundaries = self.weights.boundaries(&activations, memory, self.spec)?;
        let mut devices = self.weights.memory_by_stage(&boundaries, self.spec);
        let starts = [0].into_iter().chain(boundaries.iter().copied());
        let ends = boundaries.iter().copied().chain([activations.call_count()]);
        let mut segments = Vec::new();
        for (device, (start, end)) in devices.iter_mut().zip(starts.zip(ends)) {
            let plan = activations.plan(start..end, memory.recompute);
            segments.extend(plan.segments);
            // So far, `device.activations` holds only the pending gradients; see
            // `parameter_memory`.
            let peak = match memory.stages {
                // During the backward pass, pending gradients reuse the memory of freed
                // activations.
                1 => device.activations.max(plan.peak),
                _ => device.activations + plan.peak,
            };
            device.activations = peak;
        }
        devices[0].activations += first_device_bytes;
        Ok(MemoryPlan {
            boundaries,
            segments,
            devices,
        })
    }
}

impl TrainerSpec {
    fn uses_autocast(&self) -> bool {
        match self.precision {
            Precision::F32 | Precision::Tf32 | Precision::Pytorch => false,
            Precision::Bf16 | Precision::F16 => true,
        }
    }

    /// The training memory for `bytes` of parameters. Its `activations` count only *pending
    /// gradients*: those that a shard has computed but not yet added to the sums.
    fn parameter_memory(&self, bytes: u64) -> DeviceMemory {
        let states = match self.optimizer.name {
            OptimizerName::Sgd => u64::from(self.optimizer.momentum > 0.0),
            OptimizerName::AdamW => 2,
            OptimizerName::Lars => 1,
        };
        // A GPU holds a shard's gradients until the shard ends, and needs separate memory for their
        // integers.
        let has_integer_copy =
            self.device_type.is_gpu() && self.reproducibility == Reproducibility::Bitwise;
        let gradient_copies = 1 + u64::from(has_integer_copy);
        let pending_copies = if self.device_type.is_gpu() {
            gradient_copies
        } else {
            0
        };
        DeviceMemory {
            // Autocast caches a 16-bit copy of the weights.
            weights: bytes + if self.uses_autocast() { bytes / 2 } else { 0 },
            optimizer: (states + u64::from(self.optimizer.ema_decay.is_some())) * bytes,
            gradients: gradient_copies * bytes,
            activations: pending_copies * bytes,
        }
    }
}

pub(crate) fn tensor_bytes(tensor: &Tensor) -> u64 {
    (tensor.numel() * tensor.kind().elt_size_in_bytes()) as u64
}

/// Reduces the ascending `candidates` to at most `count`, by keeping the cheapest of each
/// consecutive run.
fn subsample(candidates: &[usize], count: usize, cost: impl Fn(usize) -> u64) -> Vec<usize> {
    let runs = candidates.chunks(candidates.len().div_ceil(count).max(1));
    let cheapest =
        runs.filter_map(|run| run.iter().copied().min_by_key(|candidate| cost(*candidate)));
    cheapest.collect()
}

//! Tries Convoy's own GPU kernels beside libtorch's operators, for `convoy doctor --gpus`. Both sum
//! a bucket of gradients with odd lengths and offsets, of every type, and with every kind of value.

use std::time::{Duration, Instant};

use convoy_kernels::gpu::{KernelError, SumKernels};
use tch::{Device, Kind, TchError, Tensor};

use super::{DeviceSums, Magnitudes};
use crate::{DeviceType, FlatBuffer, TorchError, backward_on_this_thread, to_i64};

/// More than one launch takes. Together they have 24 MB, about as much as a bucket.
const PARAMETERS: usize = 135;
const LENGTHS: [usize; 9] = [1, 3, 64, 255, 4_096, 4_097, 36_864, 65_537, 294_912];
const KINDS: [Kind; 4] = [Kind::Float, Kind::Half, Kind::BFloat16, Kind::Double];
const EXPONENTS: [i32; 5] = [2, -1, 20, 126, -126];
const EXTREMES: [f32; 6] = [
    f32::NAN,
    f32::INFINITY,
    f32::NEG_INFINITY,
    3e38,
    1e-42,
    3e-7,
];
const SHARDS: usize = 2;
/// The first one loads kernels and allocates memory.
const STEPS: usize = 3;

/// The shortest time that each path took for the sums of a step.
#[derive(Clone, Copy, Debug)]
pub struct SumTimes {
    pub plain: Duration,
    pub kernels: Duration,
}

/// Convoy's own kernels are not usable on this GPU.
#[derive(Debug, thiserror::Error)]
pub enum TrialError {
    #[error("Convoy's GPU kernels and libtorch's compute different {0}")]
    Differs(&'static str),
    #[error(
        "Convoy's BatchNorm is inexact in {case}: its {result} is off by {error:.1e}, and \
         libtorch's by {plain_error:.1e}"
    )]
    Inexact {
        case: String,
        result: &'static str,
        error: f64,
        plain_error: f64,
    },
    #[error("Convoy's BatchNorm gives other bits from run to run")]
    Varies,
    #[error("Convoy's BatchNorm does not take the tensors of this libtorch")]
    Unsupported,
    #[error(transparent)]
    Kernels(#[from] KernelError),
    #[error(transparent)]
    Shim(#[from] TorchError),
    #[error(transparent)]
    Operator(#[from] TchError),
}

/// Runs both paths on the first GPU.
///
/// # Errors
/// If one fails, or their bits differ.
pub fn try_gpu_sums() -> Result<SumTimes, TrialError> {
    backward_on_this_thread();
    let plain = Bucket::new(None)?.run()?;
    let kernels = Bucket::new(Some(SumKernels::load(0)?))?.run()?;
    let comparisons = [
        ("sums", plain.integers.f_equal(&kernels.integers)?),
        ("magnitudes", plain.magnitudes == kernels.magnitudes),
        ("gradients", plain.float_bits.f_equal(&kernels.float_bits)?),
    ];
    if let Some((name, _)) = comparisons.iter().find(|(_, is_equal)| !is_equal) {
        return Err(TrialError::Differs(name));
    }
    Ok(SumTimes {
        plain: plain.time,
        kernels: kernels.time,
    })
}

struct Bucket {
    parameters: Vec<Tensor>,
    floats: FlatBuffer,
    integers: FlatBuffer,
    sums: DeviceSums,
    /// All gradients are parts of it.
    values: Tensor,
}

struct Outcome {
    integers: Tensor,
    float_bits: Tensor,
    magnitudes: Vec<f32>,
    time: Duration,
}

impl Bucket {
    fn new(kernels: Option<SumKernels>) -> Result<Self, TrialError> {
        let lengths = LENGTHS.into_iter().cycle().take(PARAMETERS);
        let elements = lengths.clone().map(|length| length + 16).sum();
        let floats = FlatBuffer::zeros_on(DeviceType::Gpu, elements, Kind::Float);
        let integers = FlatBuffer::zeros_on(DeviceType::Gpu, elements, Kind::Int);
        let (mut parameters, mut views, mut end) = (Vec::new(), Vec::new(), 0_usize);
        for (index, length) in lengths.enumerate() {
            // The plain path takes only f32.
            let kind = kernels.map_or(Kind::Float, |_| KINDS[index % KINDS.len()]);
            let shape = [to_i64(length)];
            let parameter = Tensor::f_zeros(shape, (kind, Device::Cuda(0)))?;
            parameters.push(parameter.f_set_requires_grad(true)?);
            let offset = end.next_multiple_of(if index % 11 == 0 { 1 } else { 16 });
            views.push(floats.view(offset, &shape, &[1]));
            end = offset + length;
        }
        let sums = DeviceSums::attach_with(&parameters, &views, &floats, Some(&integers), kernels)?;
        // Eighths, so that there are rounding ties. Only the first gradients reach the extremes.
        let eighth = |position: usize| (position * 37 % 5_001) as f32 / 8.0 - 312.5;
        let mut values = Vec::from_iter((0..LENGTHS[8] + PARAMETERS + SHARDS).map(eighth));
        for (position, extreme) in (16..).step_by(8).zip(EXTREMES) {
            values[position] = extreme;
        }
        Ok(Self {
            parameters,
            floats,
            integers,
            sums,
            values: Tensor::f_from_slice(&values)?.f_to_device(Device::Cuda(0))?,
        })
    }

    fn run(&self) -> Result<Outcome, TrialError> {
        let exponents = Vec::from_iter(EXPONENTS.into_iter().cycle().take(PARAMETERS));
        let mut shortest = Duration::MAX;
        for _ in 0..STEPS {
            self.sums.begin(&exponents);
            let mut time = Duration::ZERO;
            for shard in 0..SHARDS {
                self.backward(shard)?;
                time += measure(|| self.sums.add(0..PARAMETERS, shard + 1 == SHARDS))?;
            }
            time += measure(|| self.sums.to_floats(0..PARAMETERS))?;
            shortest = shortest.min(time);
        }
        Ok(Outcome {
            integers: self.integers.tensor().shallow_clone(),
            float_bits: self.floats.tensor().f_view_dtype(Kind::Int)?,
            magnitudes: self.largest_magnitudes()?,
            time: shortest,
        })
    }

    fn backward(&self, shard: usize) -> Result<(), TchError> {
        for (index, parameter) in self.parameters.iter().enumerate() {
            let has_gradient = !(index + shard).is_multiple_of(7);
            if has_gradient {
                let (start, length) = (to_i64(index + shard), to_i64(parameter.numel()));
                let values = self.values.f_narrow(0, start, length)?;
                let rounded = values.f_to_kind(KINDS[index % KINDS.len()])?;
                let gradient = rounded.f_to_kind(parameter.kind())?;
                let loss = parameter.f_mul(&gradient)?.f_sum(parameter.kind())?;
                loss.f_backward()?;
            }
        }
        Ok(())
    }

    /// For each parameter. NaN counts as infinity.
    fn largest_magnitudes(&self) -> Result<Vec<f32>, TrialError> {
        let mut largest = vec![0.0_f32; PARAMETERS];
        if let Some(Magnitudes { values, parameters }) = self.sums.magnitudes()? {
            let values = Vec::<f32>::try_from(values.f_to_device(Device::Cpu)?)?;
            for (index, value) in parameters.into_iter().flatten().zip(values) {
                largest[index] = largest[index].max(value.min(f32::INFINITY));
            }
        }
        Ok(largest)
    }
}

/// The time that the host and the GPU take for `work`.
fn measure(work: impl FnOnce() -> Result<(), TorchError>) -> Result<Duration, TorchError> {
    DeviceType::Gpu.synchronize(1)?;
    let started = Instant::now();
    work()?;
    DeviceType::Gpu.synchronize(1)?;
    Ok(started.elapsed())
}

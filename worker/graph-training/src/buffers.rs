//! Keeps the model's buffers (BatchNorm's running statistics) identical on all workers.
//!
//! A step's batch is split into *data shards*, and every shard starts from the same buffer values.
//! The new values are the mean of the shards' results, weighted by sample count. The mean is summed
//! in fixed point, so it does not depend on which workers compute it.

mod aligned;
mod on_gpu;

use convoy_common::spec::MemoryFormat;
use convoy_step::scales::power_of_two;
use convoy_torch::{DeviceType, FlatBuffer};
use tch::{Kind, TchError, Tensor};

use self::aligned::AlignedBuffers;
use self::on_gpu::DeviceBufferSum;
use crate::error::TrainingError;
use crate::memory_format::strides;
use crate::model::NamedTensor;
use crate::state::move_into;

/// Fractional bits for values below 1. This resolution is far finer than BatchNorm's epsilon
/// (1e-5), so small changes are not lost step after step. Larger values keep this many bits below
/// their leading bit.
const FRACTION_BITS: i32 = 40;

/// The limit of a sum: half the range of an i64, which leaves a margin for rounding. Each shard's
/// term is clamped to its fraction of this. That happens only if a value grows by a factor of four
/// million in one step.
const MAX_SUM: f64 = (1u64 << 62) as f64;

/// A model's buffers, packed into flat memory.
pub(crate) struct ModelBuffers {
    /// The current values. Layers use them directly, unless there is an `aligned` copy.
    pub(crate) live: FlatBuffer,
    /// The values at the start of the step.
    start: FlatBuffer,
    /// The weighted fixed-point sum so far, with a separate scale per value. All-reduced across
    /// members.
    pub(crate) sum: FlatBuffer,
    device_sum: Option<DeviceBufferSum>,
    aligned: Option<AlignedBuffers>,
}

impl ModelBuffers {
    pub(crate) fn flatten(
        buffers: &mut [NamedTensor],
        device_type: DeviceType,
    ) -> Result<Self, TrainingError> {
        let lengths: Vec<usize> = buffers.iter().map(|b| b.tensor.numel()).collect();
        let elements = lengths.iter().sum();
        let live = FlatBuffer::zeros_on(device_type, elements, Kind::Float);
        let device_sum = device_type
            .is_gpu()
            .then(|| DeviceBufferSum::new(device_type));
        let stages = Vec::from_iter(buffers.iter().map(|buffer| buffer.stage));
        let aligned = match device_type.is_gpu() {
            true => AlignedBuffers::new(&lengths, &stages, device_type),
            false => None,
        };
        let mut offset = 0;
        for (index, buffer) in buffers.iter_mut().enumerate() {
            let shape = buffer.tensor.size();
            let strides = strides(MemoryFormat::Contiguous, &shape);
            // Copy the initial values into `live`. If there is an aligned copy, the second move
            // then makes the layer use that instead.
            move_into(&mut buffer.tensor, &live.view(offset, &shape, &strides))?;
            if let Some(AlignedBuffers {
                memory, offsets, ..
            }) = &aligned
            {
                move_into(
                    &mut buffer.tensor,
                    &memory.view(offsets[index], &shape, &strides),
                )?;
            }
            offset += lengths[index];
        }
        Ok(Self {
            start: live.zeros_like(),
            live,
            sum: FlatBuffer::zeros_on(device_type, elements, Kind::Int64),
            device_sum,
            aligned,
        })
    }

    /// Copies `live` to the aligned copy, if there is one. Call it before the network runs.
    pub(crate) fn before_pass(&self) -> Result<(), TchError> {
        let aligned = self.aligned.as_ref();
        aligned.map_or(Ok(()), |aligned| aligned.load(&self.live))
    }

    /// Copies the aligned copy back to `live`. Call it after a pass that may have changed buffers.
    pub(crate) fn after_pass(&self) -> Result<(), TchError> {
        let aligned = self.aligned.as_ref();
        aligned.map_or(Ok(()), |aligned| aligned.store(&self.live))
    }

    /// Saves the current values as the starting point of every shard.
    pub(crate) fn begin_step(&mut self) -> Result<(), TchError> {
        self.clear_sum();
        copy(&self.live, &self.start)
    }

    /// Resets to the start of the step, so that it can be recomputed.
    pub(crate) fn restart_step(&mut self) -> Result<(), TchError> {
        self.clear_sum();
        self.restore()
    }

    fn clear_sum(&mut self) {
        match &mut self.device_sum {
            Some(sum) => sum.begin(),
            None => self.sum.clear(),
        }
    }

    /// Restores the values from the start of the step.
    pub(crate) fn restore(&self) -> Result<(), TchError> {
        copy(&self.start, &self.live)
    }

    /// Adds `weight` (the shard's fraction of the step's samples) times the values to the sum.
    /// Returns whether all of them are finite.
    pub(crate) fn accumulate(&mut self, weight: f64) -> bool {
        let Self {
            live, start, sum, ..
        } = self;
        let limit = weight * MAX_SUM;
        let mut finite = true;
        live.with_f32(|live| {
            start.with_f32(|start| {
                sum.with_i64(|sum| {
                    for ((sum, live), start) in sum.iter_mut().zip(live).zip(start) {
                        finite &= live.is_finite();
                        let scaled = f64::from(*live) * weight * fixed_point_scale(*start);
                        *sum += scaled.clamp(-limit, limit).round_ties_even() as i64;
                    }
                });
            });
        });
        finite
    }

    /// Like [`ModelBuffers::accumulate`], but on a GPU and without synchronizing. Returns the
    /// largest absolute value, if there are buffers.
    pub(crate) fn accumulate_on_gpu(&mut self, weight: f64) -> Result<Option<Tensor>, TchError> {
        if self.live.is_empty() {
            return Ok(None);
        }
        let Some(sum) = &mut self.device_sum else {
            return Ok(None);
        };
        sum.add(
            self.start.tensor(),
            self.live.tensor(),
            self.sum.tensor(),
            weight,
        )?;
        let live = self.live.tensor();
        live.f_norm_scalaropt_dim(f64::INFINITY, [0], false)
            .map(Some)
    }

    /// Replaces the current values with the all-reduced sum.
    pub(crate) fn apply_sum(&mut self) -> Result<(), TchError> {
        if let Some(sum) = &self.device_sum {
            return sum.write_values(self.sum.tensor(), self.live.tensor());
        }
        let Self {
            live, start, sum, ..
        } = self;
        live.with_f32(|live| {
            start.with_f32(|start| {
                sum.with_i64(|sum| {
                    for ((live, sum), start) in live.iter_mut().zip(sum).zip(start) {
                        *live = (*sum as f64 / fixed_point_scale(*start)) as f32;
                    }
                });
            });
        });
        Ok(())
    }
}

/// The fixed-point representation of 1.0 for a value that began the step at `start`. All members
/// hold the same `start`, so they agree on it.
fn fixed_point_scale(start: f32) -> f64 {
    let bits = f64::from(start).abs().to_bits();
    // The unbiased exponent of the f64, which is `floor(log2(|start|))`.
    let exponent = (bits >> 52) as i32 - 1023;
    power_of_two(FRACTION_BITS - exponent.max(0))
}

fn copy(from: &FlatBuffer, to: &FlatBuffer) -> Result<(), TchError> {
    to.tensor().shallow_clone().f_copy_(from.tensor())
}

#[cfg(test)]
mod tests {
    use convoy_gpu_stand_in::rerun_with_gpu;

    use super::*;

    const DEVICE_TYPES: [DeviceType; 2] = [DeviceType::Cpu, DeviceType::Gpu];

    fn buffers(start: &[f32], device_type: DeviceType) -> ModelBuffers {
        let named = NamedTensor::new("running".to_owned(), Tensor::from_slice(start));
        let mut buffers = ModelBuffers::flatten(&mut [named], device_type).unwrap();
        buffers.begin_step().unwrap();
        buffers
    }

    /// The buffer values after a step whose shards are given as `(weight, values)`.
    fn mean(start: &[f32], shards: &[(f64, Vec<f32>)]) -> Vec<f32> {
        let [on_cpu, on_gpu] = DEVICE_TYPES.map(|device_type| {
            let mut buffers = buffers(start, device_type);
            for (weight, values) in shards {
                buffers.restore().unwrap();
                buffers.live.with_f32(|live| live.copy_from_slice(values));
                assert!(accumulate(&mut buffers, *weight));
            }
            buffers.apply_sum().unwrap();
            buffers.live.with_f32(|live| live.to_vec())
        });
        assert_eq!(on_cpu, on_gpu);
        on_cpu
    }

    /// Accumulates on either device type, and returns whether all values are finite.
    fn accumulate(buffers: &mut ModelBuffers, weight: f64) -> bool {
        match buffers.accumulate_on_gpu(weight).unwrap() {
            Some(largest) => largest.double_value(&[]).is_finite(),
            None => buffers.accumulate(weight),
        }
    }

    #[test]
    fn mean_is_weighted_by_samples_and_the_same_in_any_order() {
        if rerun_with_gpu() {
            return;
        }
        let start = [0.0, 1.0, -700.0, 3e7];
        let shards = [
            (0.25, vec![0.5, 1.25, -704.0, 3.5e7]),
            (0.25, vec![-0.1, 1.0, -700.0, 3e7]),
            (0.5, vec![1e-3, 2.0, -650.3, 2e7]),
        ];
        let expected: Vec<f32> = (0..4)
            .map(|i| {
                shards
                    .iter()
                    .map(|(weight, values)| weight * f64::from(values[i]))
                    .sum::<f64>() as f32
            })
            .collect();
        let actual = mean(&start, &shards);
        for (actual, expected) in actual.iter().zip(&expected) {
            assert!(
                (actual - expected).abs() <= 1e-6 * expected.abs().max(1e-3),
                "{actual} {expected}"
            );
        }
        let [a, b, c] = shards;
        assert_eq!(mean(&start, &[c, a, b]), actual);
    }

    #[test]
    fn small_variance_keeps_converging() {
        if rerun_with_gpu() {
            return;
        }
        // 256 steps towards a variance of 1e-8, each by a tenth of what is left.
        let mut value = 1e-7f32;
        for _ in 0..256 {
            let moved = 0.9 * value + 0.1 * 1e-8;
            value = mean(&[value], &[(0.5, vec![moved]), (0.5, vec![moved])])[0];
        }
        assert!((value - 1e-8).abs() < 1e-10, "{value}");
    }

    #[test]
    fn huge_jump_is_clamped_and_completes_in_a_few_steps() {
        if rerun_with_gpu() {
            return;
        }
        let mut value = 0.0;
        for _ in 0..4 {
            value = mean(&[value], &[(0.5, vec![1e20]), (0.5, vec![1e20])])[0];
        }
        assert!((value / 1e20 - 1.0).abs() < 1e-6, "{value}");
    }

    #[test]
    fn non_finite_values_are_reported() {
        if rerun_with_gpu() {
            return;
        }
        for value in [f32::NAN, f32::INFINITY] {
            for device_type in DEVICE_TYPES {
                let mut buffers = buffers(&[0.0, 1.0], device_type);
                buffers.live.with_f32(|live| live[1] = value);
                assert!(!accumulate(&mut buffers, 0.5));
            }
        }
    }
}

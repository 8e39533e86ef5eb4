//! Dropout (Srivastava et al., 2014) with its own seeded random stream, so that every worker draws
//! the same mask for the same micro-batch. libtorch's generator is not used: it is process-wide, so
//! its output depends on what was drawn before.

use std::cell::RefCell;

use convoy_common::ids::{ShardIndex, StepIndex};
use convoy_common::order::{SplitMix64, hash_u64, mix};
use convoy_torch::{DeviceType, FlatBuffer};
use tch::{Kind, TchError, Tensor};

use super::Pass;

/// An arbitrary salt that separates this stream from other uses of the job's seed.
const DROPOUT_SALT: u64 = 0x6a09_e667_f3bc_c908;

/// The dropout seed of a shard in one step. It is the same on every worker.
pub(crate) fn seed(job_seed: u64, step: StepIndex, shard: ShardIndex) -> u64 {
    let keyed = mix(job_seed.wrapping_add(DROPOUT_SALT));
    mix(keyed ^ hash_u64(step.0)) ^ u64::from(shard.0)
}

pub(super) struct Dropout {
    rate: f64,
    /// The latest micro-batch's mask. The backward pass needs it, so it is kept until the next
    /// forward pass.
    mask: RefCell<FlatBuffer>,
}

impl Dropout {
    /// `rate` is the fraction of values to drop, in `[0, 1)`.
    pub(super) fn new(rate: f64) -> Self {
        Self {
            rate,
            mask: RefCell::new(FlatBuffer::zeros(0, Kind::Float)),
        }
    }

    /// In training, zeroes random elements of `features` (`[n, k]`) and scales up the rest to
    /// preserve the mean. Does nothing in evaluation.
    pub(super) fn forward(&self, features: Tensor, pass: Pass) -> Result<Tensor, TchError> {
        match pass {
            Pass::Training { seed } if self.rate > 0.0 => {
                features.f_mul(&self.draw_mask(&features, seed))
            }
            Pass::Training { .. } | Pass::Evaluation => Ok(features),
        }
    }

    fn draw_mask(&self, features: &Tensor, seed: u64) -> Tensor {
        let count = features.numel();
        let mut memory = self.mask.borrow_mut();
        if memory.len() < count {
            // Reserve an extra sample: micro-batches differ by one, and the largest may come later.
            let values_per_sample = features.size().last().map_or(0, |values| *values as usize);
            let device_type = if features.device().is_cuda() {
                DeviceType::Gpu
            } else {
                DeviceType::Cpu
            };
            *memory = FlatBuffer::zeros_on(device_type, count + values_per_sample, Kind::Float);
        }
        let keep_scale = (1.0 / (1.0 - self.rate)) as f32;
        // A value is dropped if its 32-bit draw is below this.
        let threshold = (self.rate * 4_294_967_296.0) as u64;
        let factor = |draw: u64| if draw < threshold { 0.0 } else { keep_scale };
        memory.write(0..count, |factors: &mut [f32]| {
            let mut rng = SplitMix64::new(seed);
            for pair in factors.chunks_mut(2) {
                let bits = rng.draw();
                for (value, draw) in pair.iter_mut().zip([bits & 0xffff_ffff, bits >> 32]) {
                    *value = factor(draw);
                }
            }
        });
        let size = features.size();
        memory.view(0, &size, &crate::memory_format::row_major_strides(&size))
    }
}

#[cfg(test)]
mod tests {
    use tch::Device;

    use super::*;

    fn features() -> Tensor {
        Tensor::ones([101, 64], (Kind::Float, Device::Cpu))
    }

    fn dropped(rate: f64, pass: Pass) -> Vec<f32> {
        let out = Dropout::new(rate).forward(features(), pass).unwrap();
        Vec::<f32>::try_from(out.flatten(0, -1)).unwrap()
    }

    #[test]
    fn drops_values_at_the_rate_and_scales_up_the_rest() {
        let pass = Pass::Training { seed: 3 };
        for rate in [0.1, 0.5, 0.9] {
            let values = dropped(rate, pass);
            let keep_scale = (1.0 / (1.0 - rate)) as f32;
            assert!(
                values
                    .iter()
                    .all(|value| *value == 0.0 || *value == keep_scale)
            );
            let share =
                values.iter().filter(|value| **value == 0.0).count() as f64 / values.len() as f64;
            assert!((share - rate).abs() < 0.02, "{share} instead of {rate}");
        }
    }

    #[test]
    fn evaluation_and_zero_rate_are_the_identity() {
        assert_eq!(dropped(0.5, Pass::Evaluation), vec![1.0; 101 * 64]);
        assert_eq!(
            dropped(0.0, Pass::Training { seed: 3 }),
            vec![1.0; 101 * 64]
        );
    }

    #[test]
    fn mask_is_determined_by_job_step_and_shard() {
        let seeds = [(1, 0, 0), (2, 0, 0), (1, 1, 0), (1, 0, 1)]
            .map(|(job_seed, step, shard)| seed(job_seed, StepIndex(step), ShardIndex(shard)));
        let masks = seeds.map(|seed| dropped(0.5, Pass::Training { seed }));
        for (index, mask) in masks.iter().enumerate() {
            assert_eq!(*mask, dropped(0.5, Pass::Training { seed: seeds[index] }));
            for other in &masks[index + 1..] {
                let same = mask.iter().zip(other).filter(|(a, b)| a == b).count();
                assert!(
                    same.abs_diff(mask.len() / 2) < 300,
                    "{same} of {} are the same",
                    mask.len()
                );
            }
        }
    }

    #[test]
    fn gradient_uses_the_same_mask() {
        let leaf = features().set_requires_grad(true);
        let pass = Pass::Training { seed: 9 };
        let out = Dropout::new(0.3)
            .forward(leaf.shallow_clone(), pass)
            .unwrap();
        out.sum(Kind::Float).backward();
        assert_eq!(leaf.grad(), out.detach());
    }
}

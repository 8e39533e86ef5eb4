//! The random numbers of one image.

use convoy_common::ids::StepIndex;
use convoy_common::order::{SplitMix64, hash_u64, mix};

/// Follow from the job's seed, the step and the position in the epoch, on nothing else.
#[derive(Clone, Debug)]
pub struct Draws(SplitMix64);

impl Draws {
    /// `purpose` keeps what is drawn for one thing apart from all others.
    pub(crate) fn of(purpose: u64, seed: u64, step: StepIndex, position: u64) -> Self {
        let keyed = mix(seed.wrapping_add(purpose));
        let of_step = hash_u64(keyed.wrapping_add(step.0));
        Self(SplitMix64::new(hash_u64(of_step.wrapping_add(position))))
    }

    /// A number in `0..bound`, from the high bits of a product (Lemire, "Fast Random Integer Generation in an Interval",
    /// 2019); for bounds this small its bias is below 2^-56.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.0.draw()) * u128::from(bound)) >> 64) as u64
    }

    /// A number from `least` to `most`.
    pub(crate) fn between(&mut self, least: f64, most: f64) -> f64 {
        // 53 bits, as many as fit a float exactly.
        let share = (self.0.draw() >> 11) as f64 / (1_u64 << 53) as f64;
        least + share * (most - least)
    }

    /// True with this probability. Draws nothing if it is 0.
    pub(crate) fn chance(&mut self, probability: f64) -> bool {
        probability > 0.0 && probability > self.between(0.0, 1.0)
    }
}

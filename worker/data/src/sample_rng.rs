//! The deterministic random number generator for augmenting one image.

use convoy_common::ids::StepIndex;
use convoy_common::order::{SplitMix64, hash_u64, mix};

/// Its output depends only on the job's seed, the step, and the sample's position in the epoch.
#[derive(Clone, Debug)]
pub struct SampleRng(SplitMix64);

impl SampleRng {
    /// `stream` is a constant that gives each use of randomness its own independent sequence.
    #[must_use]
    pub fn new(stream: u64, seed: u64, step: StepIndex, position: u64) -> Self {
        let keyed = mix(seed.wrapping_add(stream));
        let step_key = hash_u64(keyed.wrapping_add(step.0));
        Self(SplitMix64::new(hash_u64(step_key.wrapping_add(position))))
    }

    /// A number in `0..bound`, from the high bits of a product (Lemire, "Fast Random Integer
    /// Generation in an Interval", 2019); for bounds this small its bias is below 2^-56.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.0.draw()) * u128::from(bound)) >> 64) as u64
    }

    /// A uniform number between `min` and `max`.
    pub(crate) fn between(&mut self, min: f64, max: f64) -> f64 {
        // 53 bits fit an f64 exactly.
        let fraction = (self.0.draw() >> 11) as f64 / (1_u64 << 53) as f64;
        min + fraction * (max - min)
    }

    /// True with this probability. Does not advance the generator if the probability is 0.
    pub(crate) fn chance(&mut self, probability: f64) -> bool {
        probability > 0.0 && probability > self.between(0.0, 1.0)
    }
}

//! Seeded pseudo-random numbers for reproducible tests.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use convoy_common::order::SplitMix64;

/// A deterministic random number generator.
#[derive(Clone, Debug)]
pub struct Random(SplitMix64);

impl Random {
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    /// A number from the full `u64` range.
    pub fn draw(&mut self) -> u64 {
        self.0.draw()
    }

    /// A number in `0..bound`. `bound` must not be 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.draw() % bound
    }

    /// A number in `min..=max`.
    pub fn between(&mut self, min: u64, max: u64) -> u64 {
        min + self.below(max - min + 1)
    }

    /// True with probability `permille / 1000`.
    pub fn chance(&mut self, permille: u64) -> bool {
        self.below(1_000) < permille
    }

    /// An element of `choices`, which must not be empty.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }
}

/// Sleeps for a random time, so that the next action is not aligned with other activity.
pub fn sleep_up_to(random: &mut Random, max_us: u64) {
    std::thread::sleep(Duration::from_micros(random.below(max_us + 1)));
}

/// Parses an environment variable as a number, if it is set.
///
/// # Panics
/// If it holds anything else.
#[must_use]
pub fn env_number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    let number = text.parse();
    Some(number.unwrap_or_else(|_| panic!("{variable}={text} is no number")))
}

/// A fresh random seed.
#[must_use]
pub fn new_seed() -> u64 {
    RandomState::new().hash_one(0)
}

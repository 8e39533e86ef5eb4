//! The order of the samples of an epoch: a keyed permutation of `[0, n)` with random access in
//! constant memory.
//!
//! A balanced Feistel network over the smallest even number of bits that holds `n`, with cycle
//! walking for values out of range (Black and Rogaway, "Ciphers with Arbitrary Finite Domains",
//! CT-RSA 2002, section 4). The key is only `(seed, epoch)`, so the order does not depend on the
//! number of workers.

use crate::ids::EpochIndex;

/// Four rounds of a pseudorandom function give a pseudorandom permutation (Luby and Rackoff, 1988).
/// Two more are cheap and compensate for the non-cryptographic round function.
const ROUNDS: usize = 6;

/// The permutation of one epoch.
#[derive(Clone, Debug)]
pub struct SampleOrder {
    samples: u64,
    half_bits: u32,
    keys: [u64; ROUNDS],
}

impl SampleOrder {
    /// The order of `samples` samples in `epoch` of a job with this seed.
    #[must_use]
    pub fn new(seed: u64, epoch: EpochIndex, samples: u64) -> Self {
        // The bits needed for the largest index, `samples - 1`.
        let bits = u64::BITS - samples.saturating_sub(1).leading_zeros();
        let half_bits = bits.div_ceil(2).max(1);
        let mut rng = SplitMix64::new(mix(seed ^ hash_u64(u64::from(epoch.0))));
        let keys = std::array::from_fn(|_| rng.draw());
        Self {
            samples,
            half_bits,
            keys,
        }
    }

    /// The sample at `position` of the epoch, `0 <= position < samples`.
    ///
    /// # Panics
    /// If `position` is out of range.
    #[must_use]
    pub fn sample_at(&self, position: u64) -> u64 {
        assert!(
            position < self.samples,
            "position {position} of an epoch of {} samples",
            self.samples
        );
        // Cycle walking: permute again until the value is in range. The domain is less than 4 times
        // `samples`, so this takes fewer than 4 tries on average.
        let mut value = self.permute(position);
        while value >= self.samples {
            value = self.permute(value);
        }
        value
    }

    /// One pass of the Feistel network: a bijection on the numbers of `2 * half_bits` bits.
    fn permute(&self, value: u64) -> u64 {
        let mask = (1u64 << self.half_bits) - 1;
        let (mut left, mut right) = (value >> self.half_bits, value & mask);
        for key in self.keys {
            (left, right) = (right, left ^ (mix(right ^ key) & mask));
        }
        (left << self.half_bits) | right
    }
}

/// The 64-bit finaliser of `SplitMix64` (Steele, Lea and Flood, OOPSLA 2014). The result depends on
/// every input bit.
#[must_use]
pub fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// Like [`mix`], but does not map 0 to 0: the first output of [`SplitMix64`] seeded with `value`.
#[must_use]
pub fn hash_u64(value: u64) -> u64 {
    SplitMix64::new(value).draw()
}

/// A pseudorandom number generator with 64 bits of state; see [`mix`].
#[derive(Clone, Debug)]
pub struct SplitMix64(u64);

impl SplitMix64 {
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The next number.
    pub fn draw(&mut self) -> u64 {
        // The golden ratio in 64 bits.
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.0)
    }
}

/// Hashes a sample index for the audit, which identifies a set of samples by the wrapping sum of
/// their hashes.
#[must_use]
pub fn sample_hash(sample: u64) -> u64 {
    hash_u64(sample)
}

/// The expected sum of [`sample_hash`] over a full epoch.
#[must_use]
pub fn dataset_hash_sum(samples: u64) -> u64 {
    (0..samples).map(sample_hash).fold(0, u64::wrapping_add)
}

#[cfg(test)]
mod tests;

//! Chooses the power-of-two scales that convert gradients to fixed-point integers. Integer sums
//! don't depend on the order of addition, so the result is the same however the *data shards*
//! (parts of each batch) are spread over workers.
//!
//! A parameter's scale is derived from its largest gradient magnitude in recent steps, as in FP8
//! training (Micikevicius et al., "FP8 Formats for Deep Learning", 2022, section 4: delayed
//! scaling). Any scale but a power of two would round twice.

use crate::runs::GradientStatus;

/// The factor by which a gradient may grow from one step to the next without overflowing.
const HEADROOM: f64 = 8.0;

/// The per-step decay of a running magnitude, which halves it in 11 steps.
const DECAY: f32 = 15.0 / 16.0;

/// How far a running magnitude may exceed the latest one, so that a huge spike does not cost
/// precision for many steps afterwards; see [`running_magnitude`].
const MAX_EXCESS: f32 = 256.0;

/// Exponents for which 2^exponent and its inverse are normal numbers of f32.
const EXPONENTS: std::ops::RangeInclusive<i32> = -126..=126;

/// The magnitude assumed for a parameter whose gradients were zero.
const DEFAULT_MAGNITUDE: f32 = 1.0;

/// Bits of an f32's significand.
const SIGNIFICAND_BITS: u32 = 24;

/// The range of integers that each data shard may contribute to a gradient sum.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Scales {
    /// The largest magnitude per shard: an integer that is exact in f32, and small enough for the
    /// sum over all shards to fit an i32.
    limit: f32,
    data_shards: u32,
}

impl Scales {
    /// `data_shards` must be at least 1.
    pub fn new(data_shards: u32) -> Self {
        let max_per_shard = i32::MAX.cast_unsigned() / data_shards.max(1);
        // Round down to the significant bits that an f32 can hold.
        let excess_bits =
            (u32::BITS - max_per_shard.leading_zeros()).saturating_sub(SIGNIFICAND_BITS);
        let limit = (max_per_shard >> excess_bits << excess_bits) as f32;
        Self { limit, data_shards }
    }

    pub fn limit(self) -> f32 {
        self.limit
    }

    /// The largest exponent at which `HEADROOM * magnitude` is within the limit. `magnitude` must
    /// be finite.
    pub fn exponent(self, magnitude: f32) -> i32 {
        let magnitude = if magnitude == 0.0 {
            DEFAULT_MAGNITUDE
        } else {
            magnitude
        };
        // `floor(log2(limit / HEADROOM / magnitude))`, computed from the bits so that it is exact.
        let (limit_exponent, limit_fraction) = decompose(f64::from(self.limit) / HEADROOM);
        let (magnitude_exponent, magnitude_fraction) = decompose(f64::from(magnitude));
        let exponent =
            limit_exponent - magnitude_exponent - i32::from(magnitude_fraction > limit_fraction);
        exponent.clamp(*EXPONENTS.start(), *EXPONENTS.end())
    }

    /// Whether the sum fits an f32 if every shard has a gradient of this magnitude. If not, the
    /// gradient is treated as non-finite.
    pub fn sum_is_finite(self, magnitude: f32) -> bool {
        f64::from(magnitude) * f64::from(self.data_shards) <= f64::from(f32::MAX)
    }

    /// Whether gradients of this magnitude, scaled by `2^exponent`, stay within the limit.
    pub fn fits(self, magnitude: f32, exponent: i32) -> bool {
        f64::from(magnitude) * power_of_two(exponent) <= f64::from(self.limit)
    }

    /// Sets `exponents` to suit `magnitudes`. Returns whether all magnitudes are finite.
    pub fn set_exponents(
        self,
        exponents: &mut [i32],
        magnitudes: impl Iterator<Item = f32>,
    ) -> bool {
        let mut finite = true;
        for (exponent, magnitude) in exponents.iter_mut().zip(magnitudes) {
            if magnitude.is_finite() {
                *exponent = self.exponent(magnitude);
            } else {
                *exponent = 0;
                finite = false;
            }
        }
        finite
    }

    /// Judges whether the gradient sums are usable, from their all-reduced [`magnitude`]s.
    /// `has_scales` is the result of [`Scales::set_exponents`].
    pub fn status(self, measured: &[i32], exponents: &[i32], has_scales: bool) -> GradientStatus {
        let magnitudes = || measured.iter().map(|bits| magnitude(*bits));
        let finite = magnitudes().all(|magnitude| self.sum_is_finite(magnitude));
        let mut pairs = magnitudes().zip(exponents);
        let fits = pairs.all(|(magnitude, exponent)| self.fits(magnitude, *exponent));
        match (finite, fits && has_scales) {
            (false, _) => GradientStatus::NotFinite,
            (true, false) => GradientStatus::ScaleOverflow,
            (true, true) => GradientStatus::Valid,
        }
    }

    /// Whether float sums with these all-reduced [`magnitude`]s are finite. A sum has at most one
    /// term per shard, and the factor of 2 is a margin for rounding.
    pub fn float_sums_are_finite(self, measured: &[i32]) -> bool {
        measured
            .iter()
            .all(|bits| self.sum_is_finite(2.0 * magnitude(*bits)))
    }
}

/// Decodes a measured magnitude (a gradient's largest absolute value). It is all-reduced as the
/// bits of its f32, which sort like its value. Negative bits mean that the parameter has no
/// gradient, and give 0.
pub fn magnitude(bits: i32) -> f32 {
    f32::from_bits(bits.max(0).cast_unsigned())
}

/// Updates the running magnitudes after a step. They exclude the loss scale.
pub fn update_magnitudes(running: &mut [f32], measured: &[i32], loss_scale: f32) {
    let latest = || measured.iter().map(|bits| magnitude(*bits) / loss_scale);
    let largest = latest().fold(0.0, f32::max);
    for (running, latest) in running.iter_mut().zip(latest()) {
        *running = running_magnitude(*running, latest, largest);
    }
}

/// Updates the magnitude from which a parameter's next scale is derived. `previous` is infinite at
/// first, `latest` is from this step, and `largest` is this step's maximum over all parameters.
///
/// `latest` alone is not enough. Under stochastic depth, the gradient of a bias before a BatchNorm
/// is only rounding noise in some steps, and a million times larger in others.
pub fn running_magnitude(previous: f32, latest: f32, largest: f32) -> f32 {
    if !previous.is_finite() {
        return latest;
    }
    // Remember earlier peaks, but only up to a cap, and never go below the latest magnitude.
    let cap = largest.max(latest * MAX_EXCESS);
    let remembered = (previous * DECAY).min(cap);
    latest.max(remembered)
}

/// Exponent and fraction of a positive, finite number that is normal as f64, as every f32 is.
fn decompose(value: f64) -> (i32, u64) {
    let bits = value.to_bits();
    let exponent = (bits >> 52) as i32 - 1023;
    (exponent, bits & ((1 << 52) - 1))
}

/// 2^exponent, for exponents of normal numbers of f64.
pub fn power_of_two(exponent: i32) -> f64 {
    f64::from_bits(u64::from((1023 + exponent).cast_unsigned()) << 52)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn limit_is_the_largest_safe_f32() {
        let limits = [
            (1, 2_147_483_520),
            (2, 1_073_741_760),
            (3, 715_827_840),
            (8, 268_435_440),
            (4096, 524_287),
        ];
        for (shards, limit) in limits {
            assert_eq!(Scales::new(shards).limit(), limit as f32, "{shards} shards");
        }
    }

    #[test]
    fn zero_magnitude_uses_the_default_scale() {
        let scales = Scales::new(8);
        assert_eq!(scales.exponent(0.0), scales.exponent(1.0));
        assert_eq!(scales.exponent(1.0), 24);
    }

    #[test]
    fn extreme_magnitudes_have_scales_that_floats_can_hold() {
        let scales = Scales::new(4);
        assert_eq!(scales.exponent(f32::from_bits(1)), 126);
        assert!(scales.exponent(f32::MAX) >= -126);
        assert!(scales.fits(f32::MAX, scales.exponent(f32::MAX)));
    }

    #[test]
    fn sum_that_overflows_f32_is_not_finite() {
        let scales = Scales::new(4);
        assert!(scales.sum_is_finite(f32::MAX / 4.0));
        assert!(!scales.sum_is_finite(f32::MAX / 3.0));
        assert!(!scales.sum_is_finite(f32::INFINITY));
        assert!(!scales.sum_is_finite(f32::NAN));
    }

    #[test]
    fn gradient_that_is_noise_for_some_steps_still_fits_when_it_returns() {
        let scales = Scales::new(8);
        let running = (0..20).fold(0.01, |running, _| running_magnitude(running, 1e-9, 0.5));
        assert!(scales.fits(0.01, scales.exponent(running)));
    }

    #[test]
    fn spike_is_capped_at_eight_bits_and_then_decays() {
        assert_eq!(running_magnitude(1e30, 1.0, 1.0), 256.0);
        assert_eq!(running_magnitude(1e30, 1e-6, 1.0), 1.0);
        let later = (0..100).fold(1e30, |running, _| running_magnitude(running, 1.0, 1.0));
        assert_eq!(later, 1.0);
    }

    #[test]
    fn first_step_uses_the_latest_magnitude() {
        assert_eq!(running_magnitude(f32::INFINITY, 1e-6, 1.0), 1e-6);
    }

    proptest! {
        #[test]
        fn scale_leaves_between_8x_and_16x_headroom(
            bits in 0x0080_0000u32..0x7a00_0000,
            data_shards in 1u32..5_000,
        ) {
            let magnitude = f32::from_bits(bits);
            let scales = Scales::new(data_shards);
            let exponent = scales.exponent(magnitude);
            prop_assert!(scales.fits(magnitude * 8.0, exponent));
            prop_assert!(exponent == 126 || !scales.fits(magnitude * 16.0, exponent));
            prop_assert!(f64::from(scales.limit()) * f64::from(data_shards) <= f64::from(i32::MAX));
            prop_assert!(scales.limit().fract() == 0.0);
        }
    }
}

//! CPU kernels that accumulate gradients. One pass adds a gradient to its running sum and finds its
//! largest absolute value, which would take six passes in torch.
//!
//! The sums are stored as `i32`. They hold either fixed-point integers, whose sum does not depend
//! on the order of addition, or the bit patterns of floats.
#![expect(
    unsafe_code,
    reason = "AVX2 is chosen at run time, and a checked conversion would not vectorize"
)]

/// How a gradient is converted to fixed-point integers.
#[derive(Clone, Copy)]
pub(crate) struct Rounding {
    /// The factor by which values are multiplied before rounding; a power of two.
    pub(crate) scale: f32,
    /// The largest integer that one shard may contribute.
    pub(crate) limit: f32,
}

/// Adds `gradient` to `sums`, or overwrites them if `is_first`. Without `rounding`, `sums` holds
/// the bit patterns of floats. Returns the largest absolute value of the gradient, which may be
/// NaN.
pub(crate) fn add_gradient(
    gradient: &[f32],
    sums: &mut [i32],
    rounding: Option<Rounding>,
    is_first: bool,
) -> f32 {
    #[target_feature(enable = "avx2")]
    fn with_avx2(gradient: &[f32], sums: &mut [i32], rounding: Option<Rounding>, keep: i32) -> u32 {
        add(gradient, sums, rounding, keep)
    }

    assert_eq!(gradient.len(), sums.len());
    let keep = if is_first { 0 } else { !0 };
    f32::from_bits(match is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has AVX2.
        true => unsafe { with_avx2(gradient, sums, rounding, keep) },
        false => add(gradient, sums, rounding, keep),
    })
}

/// `keep` is ANDed with the old sums: all ones keeps them, and 0 discards them. The maximum is
/// taken over bit patterns, which sort like the absolute values, with NaN highest.
#[inline(always)]
fn add(gradient: &[f32], sums: &mut [i32], rounding: Option<Rounding>, keep: i32) -> u32 {
    let mut largest = 0;
    let Some(Rounding { scale, limit }) = rounding else {
        for (value, sum) in gradient.iter().zip(sums) {
            largest = largest.max(value.abs().to_bits());
            *sum = (f32::from_bits((*sum & keep).cast_unsigned()) + value)
                .to_bits()
                .cast_signed();
        }
        return largest;
    };
    assert!((0.0..-(i32::MIN as f32)).contains(&limit));
    for (value, sum) in gradient.iter().zip(sums) {
        largest = largest.max(value.abs().to_bits());
        let whole = (value * scale).min(limit).max(-limit).round_ties_even();
        // SAFETY: `min` and `max` leave no NaN, and the limit is within the range of i32.
        *sum = (*sum & keep).wrapping_add(unsafe { whole.to_int_unchecked() });
    }
    largest
}

/// Converts each integer to a float, multiplies it by `factor`, and stores the bits in place.
pub(crate) fn to_floats(sums: &mut [i32], factor: f32) {
    for sum in sums {
        *sum = (*sum as f32 * factor).to_bits().cast_signed();
    }
}

/// Like [`to_floats`], but writes the results to `floats`.
pub(crate) fn scale_integers(sums: &[i32], factor: f32, floats: &mut [f32]) {
    for (sum, float) in sums.iter().zip(floats) {
        *float = *sum as f32 * factor;
    }
}

/// Divides the floats whose bit patterns are in `sums`, and writes the results to `floats`.
pub(crate) fn divide_floats(sums: &[i32], divisor: f32, floats: &mut [f32]) {
    for (sum, float) in sums.iter().zip(floats) {
        *float = f32::from_bits(sum.cast_unsigned()) / divisor;
    }
}

/// The largest absolute value, or infinity if there is a NaN.
pub(crate) fn magnitude(values: &[f32]) -> f32 {
    #[target_feature(enable = "avx2")]
    fn with_avx2(values: &[f32]) -> u32 {
        largest_bits(values)
    }

    let bits = match is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has AVX2.
        true => unsafe { with_avx2(values) },
        false => largest_bits(values),
    };
    f32::from_bits(bits.min(f32::INFINITY.to_bits()))
}

/// Bit patterns sort like the absolute values, with NaN highest.
#[inline(always)]
fn largest_bits(values: &[f32]) -> u32 {
    let mut largest = 0;
    for value in values {
        largest = largest.max(value.abs().to_bits());
    }
    largest
}

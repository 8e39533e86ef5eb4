//! Gradient sums on CPUs. One pass adds a gradient to its running sum and finds its *magnitude*,
//! the largest absolute value, which would take six passes in torch.
//!
//! The sums are stored as `i32`. They hold either fixed-point integers, whose sum does not depend
//! on the order of addition, or the bit patterns of floats. **Invariant:** every instruction set
//! gives the same bits.
#![expect(
    unsafe_code,
    reason = "the instruction set is chosen at run time, and a checked conversion would not vectorize"
)]

/// How a gradient is converted to fixed-point integers: scaled, clamped, and rounded with ties to
/// even. NaN becomes `limit`.
#[derive(Clone, Copy, Debug)]
pub struct Rounding {
    /// A power of two.
    pub scale: f32,
    /// The largest integer that one shard may contribute.
    pub limit: f32,
}

/// Adds `gradient` to `sums`, or overwrites them if `is_first`. Without `rounding`, `sums` holds
/// the bit patterns of floats. Returns the gradient's magnitude, which may be NaN.
///
/// # Panics
/// If the lengths differ, or the limit does not fit an `i32`.
pub fn add_gradient(
    gradient: &[f32],
    sums: &mut [i32],
    rounding: Option<Rounding>,
    is_first: bool,
) -> f32 {
    assert_eq!(gradient.len(), sums.len());
    f32::from_bits(vectorized(
        #[inline(always)]
        || match (rounding, is_first) {
            (Some(rounding), true) => add_integers::<true>(gradient, sums, rounding),
            (Some(rounding), false) => add_integers::<false>(gradient, sums, rounding),
            (None, true) => add_floats::<true>(gradient, sums),
            (None, false) => add_floats::<false>(gradient, sums),
        },
    ))
}

/// Converts each integer to the nearest float, multiplies it by `factor`, and stores the bits in
/// place.
pub fn to_floats(sums: &mut [i32], factor: f32) {
    vectorized(
        #[inline(always)]
        move || {
            for sum in sums {
                *sum = (*sum as f32 * factor).to_bits().cast_signed();
            }
        },
    );
}

/// Like [`to_floats`], but writes the results to `floats`.
pub fn scale_integers(sums: &[i32], factor: f32, floats: &mut [f32]) {
    for (sum, float) in sums.iter().zip(floats) {
        *float = *sum as f32 * factor;
    }
}

/// Divides the floats whose bit patterns are in `sums`, and writes the results to `floats`.
pub fn divide_floats(sums: &[i32], divisor: f32, floats: &mut [f32]) {
    for (sum, float) in sums.iter().zip(floats) {
        *float = f32::from_bits(sum.cast_unsigned()) / divisor;
    }
}

/// The largest absolute value, or infinity if there is a NaN.
#[must_use]
pub fn magnitude(values: &[f32]) -> f32 {
    let bits = vectorized(
        #[inline(always)]
        || {
            let mut largest = 0;
            for value in values {
                largest = largest.max(size_bits(*value));
            }
            largest
        },
    );
    f32::from_bits(bits.min(f32::INFINITY.to_bits()))
}

/// Bits that sort like the absolute values, with NaN highest.
#[inline(always)]
fn size_bits(value: f32) -> u32 {
    value.abs().to_bits()
}

#[inline(always)]
fn add_integers<const IS_FIRST: bool>(
    gradient: &[f32],
    sums: &mut [i32],
    Rounding { scale, limit }: Rounding,
) -> u32 {
    assert!((0.0..-(i32::MIN as f32)).contains(&limit));
    let mut largest = 0;
    for (value, sum) in gradient.iter().zip(sums) {
        largest = largest.max(size_bits(*value));
        // Each comparison is one instruction, where `f32::min` and `f32::max` take three.
        let scaled = value * scale;
        let capped = if scaled < limit { scaled } else { limit };
        let clamped = if capped > -limit { capped } else { -limit };
        // SAFETY: the comparisons leave no NaN, and the limit is within the range of i32.
        let whole: i32 = unsafe { clamped.round_ties_even().to_int_unchecked() };
        let earlier = if IS_FIRST { 0 } else { *sum };
        *sum = earlier.wrapping_add(whole);
    }
    largest
}

#[inline(always)]
fn add_floats<const IS_FIRST: bool>(gradient: &[f32], sums: &mut [i32]) -> u32 {
    let mut largest = 0;
    for (value, sum) in gradient.iter().zip(sums) {
        largest = largest.max(size_bits(*value));
        let earlier = if IS_FIRST { 0 } else { sum.cast_unsigned() };
        *sum = (f32::from_bits(earlier) + value).to_bits().cast_signed();
    }
    largest
}

/// Runs `work`, which must be inlined, as compiled for the widest vectors of this CPU.
fn vectorized<R>(work: impl FnOnce() -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    {
        if is_x86_feature_detected!("avx512f") {
            // SAFETY: the CPU has the feature.
            return unsafe { with_avx512(work) };
        }
        if is_x86_feature_detected!("avx2") {
            // SAFETY: the CPU has the feature.
            return unsafe { with_avx2(work) };
        }
        if is_x86_feature_detected!("sse4.1") {
            // SAFETY: the CPU has the feature.
            return unsafe { with_sse4(work) };
        }
    }
    work()
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx512f")]
fn with_avx512<R>(work: impl FnOnce() -> R) -> R {
    work()
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn with_avx2<R>(work: impl FnOnce() -> R) -> R {
    work()
}

/// The first instruction set that can round.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.1")]
fn with_sse4<R>(work: impl FnOnce() -> R) -> R {
    work()
}

#[cfg(test)]
mod tests;

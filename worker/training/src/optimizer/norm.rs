//! Lengths of gradients and parameters, the same bits on every machine.

use convoy_torch::FlatBuffer;
use tch::{Kind, TchError, Tensor};

use super::{CLIP_EPSILON, Segment};
use crate::buckets::within;

/// Sums that are kept at once: enough for the widest vectors, and part of the result's definition.
const LANES: usize = 16;

/// The square of the 2-norm of `values`: squares are added in f64, by position modulo 16, then the 16 sums from first to last. No
/// square of an f32 overflows an f64, so that the sum is finite exactly where all values are.
pub(super) fn sum_of_squares(values: &[f32]) -> f64 {
    let mut lanes = [0.0f64; LANES];
    let (chunks, rest) = values.as_chunks::<LANES>();
    for chunk in chunks {
        add_squares(&mut lanes, chunk);
    }
    add_squares(&mut lanes, rest);
    lanes.iter().sum()
}

fn add_squares(lanes: &mut [f64; LANES], values: &[f32]) {
    for (lane, value) in lanes.iter_mut().zip(values) {
        let value = f64::from(*value);
        *lane += value * value;
    }
}

/// The 2-norm over all parameters, added up in the order of memory.
pub(super) fn global(gradients: &FlatBuffer, segments: &[Segment]) -> f64 {
    gradients.read(0..gradients.len(), |values: &[f32]| {
        let squares = segments
            .iter()
            .map(|segment| sum_of_squares(&values[segment.range.clone()]));
        squares.sum::<f64>().sqrt()
    })
}

/// Divides gradients by `factor`, or by more if their norm would then be above `limit`, without
/// waiting for the GPU. The norm is libtorch's: the same bits on GPUs of one kind.
pub(super) fn clip_on_gpu(
    gradients: &FlatBuffer,
    segments: &[Segment],
    factor: f64,
    limit: f64,
) -> Result<(), TchError> {
    let (Some(first), Some(last)) = (segments.first(), segments.last()) else {
        return Ok(());
    };
    // Between parameters there are zeros.
    let parts = within(gradients.ranges(), first.range.start..last.range.end);
    let parts =
        Vec::from_iter(parts.map(|part| gradients.view(part.start, &[part.len() as i64], &[1])));
    let home = gradients.device_type().device();
    let lengths = parts.iter().map(|part| length(part)?.f_to_device(home));
    let mut norm = match lengths.collect::<Result<Vec<_>, _>>()?.as_slice() {
        [only] => only.shallow_clone(),
        several => length(&Tensor::f_stack(several, 0)?)?,
    };
    let divisor = norm
        .f_add_scalar_(CLIP_EPSILON * factor)?
        .f_div_scalar_(limit)?
        .f_clamp_min_(factor)?;
    for mut part in parts {
        let divisor = divisor.f_to_device(part.device())?;
        let _ = part.f_div_(&divisor)?;
    }
    Ok(())
}

/// The 2-norm of f32 values, added up in f64.
pub(super) fn length(values: &Tensor) -> Result<Tensor, TchError> {
    values.f_norm_scalaropt_dtype(2.0, Kind::Double)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn squares_add_up_with_and_without_a_rest() {
        let values: Vec<f32> = (1..=37).map(|v| v as f32).collect();
        let expected = f64::from(37 * 38 * 75 / 6);
        assert!((sum_of_squares(&values) - expected).abs() < 1e-9);
        assert!(sum_of_squares(&[]).abs() < f64::EPSILON);
    }

    #[test]
    fn large_values_do_not_overflow_and_what_is_not_finite_shows() {
        assert!(sum_of_squares(&[f32::MAX; 100]).is_finite());
        assert!(!sum_of_squares(&[1.0, f32::NEG_INFINITY]).is_finite());
        assert!(sum_of_squares(&[f32::NAN, 1.0]).is_nan());
    }
}

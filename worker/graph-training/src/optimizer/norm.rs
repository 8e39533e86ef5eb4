//! L2 norms of gradients and parameters, for clipping and LARS. The CPU results are bitwise equal
//! on every machine.

use convoy_step::buckets::clip_ranges;
use convoy_torch::FlatBuffer;
use tch::{Kind, TchError, Tensor};

use super::{CLIP_EPSILON, Segment};

/// The number of partial sums: enough for the widest SIMD vectors. Changing it changes results.
const LANES: usize = 16;

/// The squared L2 norm of `values`. Squares are added in f64 by index modulo 16, and then the 16
/// sums in order. No squared f32 overflows an f64, so the result is finite exactly if all values
/// are.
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

/// The L2 norm over all parameters, summed in buffer order.
pub(super) fn global_norm(gradients: &FlatBuffer, segments: &[Segment]) -> f64 {
    gradients.read(0..gradients.len(), |values: &[f32]| {
        let squares = segments
            .iter()
            .map(|segment| sum_of_squares(&values[segment.range.clone()]));
        squares.sum::<f64>().sqrt()
    })
}

/// Divides the gradients by `loss_scale`, or by more if their norm would still exceed
/// `limit`, without synchronizing. Uses libtorch's norm, which is bitwise equal on GPUs of the same
/// kind.
pub(super) fn clip_on_gpu(
    gradients: &FlatBuffer,
    segments: &[Segment],
    loss_scale: f64,
    limit: f64,
) -> Result<(), TchError> {
    let (Some(first), Some(last)) = (segments.first(), segments.last()) else {
        return Ok(());
    };
    // The padding between parameters is zero, so it can be included.
    let parts = clip_ranges(gradients.ranges(), first.range.start..last.range.end);
    let parts = Vec::from_iter(parts.map(|part| gradients.slice(part)));
    let first_device = gradients.device_type().device();
    let norms = parts
        .iter()
        .map(|part| l2_norm(part)?.f_to_device(first_device));
    let mut norm = match norms.collect::<Result<Vec<_>, _>>()?.as_slice() {
        [only] => only.shallow_clone(),
        several => l2_norm(&Tensor::f_stack(several, 0)?)?,
    };
    // This equals `loss_scale * clip_divisor(norm / loss_scale, limit)`, as on the CPU.
    let divisor = norm
        .f_add_scalar_(CLIP_EPSILON * loss_scale)?
        .f_div_scalar_(limit)?
        .f_clamp_min_(loss_scale)?;
    for mut part in parts {
        let divisor = divisor.f_to_device(part.device())?;
        let _ = part.f_div_(&divisor)?;
    }
    Ok(())
}

/// The 2-norm of f32 values, added up in f64.
pub(super) fn l2_norm(values: &Tensor) -> Result<Tensor, TchError> {
    values.f_norm_scalaropt_dtype(2.0, Kind::Double)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sum_of_squares_handles_a_remainder_and_empty_input() {
        let values: Vec<f32> = (1..=37).map(|v| v as f32).collect();
        let expected = f64::from(37 * 38 * 75 / 6);
        assert!((sum_of_squares(&values) - expected).abs() < 1e-9);
        assert!(sum_of_squares(&[]).abs() < f64::EPSILON);
    }

    #[test]
    fn large_values_do_not_overflow_and_non_finite_values_propagate() {
        assert!(sum_of_squares(&[f32::MAX; 100]).is_finite());
        assert!(!sum_of_squares(&[1.0, f32::NEG_INFINITY]).is_finite());
        assert!(sum_of_squares(&[f32::NAN, 1.0]).is_nan());
    }
}

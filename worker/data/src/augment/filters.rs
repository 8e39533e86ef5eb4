//! Blur and sharpness augmentations that match torchvision's.

use convoy_common::spec::AugmentSpec;

use super::Canvas;
use super::colours::blend;
use crate::sample_rng::SampleRng;

/// Pillow's 3x3 `SMOOTH` kernel: the centre has weight 5, the rest 1.
const SMOOTH_CENTRE: f32 = 5.0;
const SMOOTH_SUM: f32 = 13.0;

/// torchvision's `GaussianBlur`, with its default range of sigma.
pub(super) fn gaussian_blur(image: &mut Canvas, spec: &AugmentSpec, rng: &mut SampleRng) {
    if rng.chance(spec.gaussian_blur) {
        blur(&mut image.pixels, image.width, rng.between(0.1, 2.0));
    }
}

/// Blends with a smoothed copy: a factor above 1 sharpens, one below 1 blurs.
pub(super) fn sharpen(pixels: &mut [u8], width: usize, factor: f32) {
    let smooth = smooth(pixels, width);
    for (value, other) in pixels.iter_mut().zip(smooth) {
        *value = blend(*value, factor, f32::from(other));
    }
}

/// Applies the `SMOOTH` kernel. Border pixels are unchanged.
fn smooth(pixels: &[u8], width: usize) -> Vec<u8> {
    let row = 3 * width;
    let mut smooth = pixels.to_vec();
    // `index` is the offset of one channel value. Its neighbours are 3 bytes to the left and right,
    // and `row` bytes above and below.
    for y in 1..(pixels.len() / row).saturating_sub(1) {
        for index in y * row + 3..(y + 1) * row - 3 {
            let row_sums = [index - row, index, index + row].map(|index| {
                f32::from(pixels[index - 3])
                    + f32::from(pixels[index])
                    + f32::from(pixels[index + 3])
            });
            let sum: f32 = row_sums.iter().sum();
            let sum = sum + (SMOOTH_CENTRE - 1.0) * f32::from(pixels[index]);
            smooth[index] = (sum / SMOOTH_SUM + 0.5) as u8;
        }
    }
    smooth
}

/// Gaussian blur with `sigma` in pixels and reflect padding. The kernel spans a tenth of the
/// image's shorter side.
pub(super) fn blur(pixels: &mut [u8], width: usize, sigma: f64) {
    let height = pixels.len() / (3 * width);
    let side = width.min(height);
    let radius = (side / 20).clamp(1, side.saturating_sub(1).max(1));
    if side <= radius {
        return;
    }
    // `weights[d]` is the weight at distance `d`, on either side of the centre.
    let weights: Vec<f64> = (0..=radius)
        .map(|distance| {
            let distance = distance as f64 / sigma;
            libm::exp(-0.5 * distance * distance)
        })
        .collect();
    let sum = 2.0 * weights.iter().sum::<f64>() - weights[0];
    let weights: Vec<f32> = weights.iter().map(|weight| (weight / sum) as f32).collect();
    let values: Vec<f32> = pixels.iter().map(|value| f32::from(*value)).collect();
    // Along rows, then along columns.
    let values = convolve_1d(&values, width, &weights, (3, 3 * width));
    let values = convolve_1d(&values, height, &weights, (3 * width, 3));
    for (pixel, value) in pixels.iter_mut().zip(values) {
        *pixel = value.round_ties_even() as u8;
    }
}

/// Convolves each line of `len` pixels with a symmetric kernel. In `values`, neighbouring pixels
/// are `pixel_stride` apart and lines are `line_stride` apart.
fn convolve_1d(
    values: &[f32],
    len: usize,
    weights: &[f32],
    (pixel_stride, line_stride): (usize, usize),
) -> Vec<f32> {
    let mut sums = vec![0.0; values.len()];
    let lines = values.len() / (3 * len);
    // `start` is the offset of one channel of a line's first pixel.
    for start in (0..lines)
        .flat_map(|line_index| (0..3).map(move |channel| line_index * line_stride + channel))
    {
        for index in 0..len {
            let value = |index: usize| values[start + index * pixel_stride];
            let mut sum = weights[0] * value(index);
            for (distance, weight) in weights.iter().enumerate().skip(1) {
                // Indexes beyond either end of the line are reflected back into it.
                let before = index.abs_diff(distance);
                let after = index + distance;
                let after = if after < len {
                    after
                } else {
                    2 * (len - 1) - after
                };
                sum += weight * (value(before) + value(after));
            }
            sums[start + index * pixel_stride] = sum;
        }
    }
    sums
}

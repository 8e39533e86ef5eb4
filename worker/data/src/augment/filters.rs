//! Blurred and sharpened images.

use convoy_common::spec::AugmentSpec;

use super::Canvas;
use super::colours::blend;
use crate::draws::Draws;

/// Pillow's `SMOOTH`: the middle counts five times.
const SMOOTH_MIDDLE: f32 = 5.0;
const SMOOTH_SUM: f32 = 13.0;

/// `GaussianBlur`, with its default range of deviations.
pub(super) fn gaussian_blur(image: &mut Canvas, spec: &AugmentSpec, draws: &mut Draws) {
    if draws.chance(spec.gaussian_blur) {
        blur(&mut image.pixels, image.width, draws.between(0.1, 2.0));
    }
}

/// Moves an image away from a smoother one (factor above 1) or towards it.
pub(super) fn sharpen(pixels: &mut [u8], width: usize, factor: f32) {
    let smooth = smooth(pixels, width);
    for (value, other) in pixels.iter_mut().zip(smooth) {
        *value = blend(*value, factor, f32::from(other));
    }
}

/// All but the outermost pixels, which stay.
fn smooth(pixels: &[u8], width: usize) -> Vec<u8> {
    let row = 3 * width;
    let mut smooth = pixels.to_vec();
    for y in 1..(pixels.len() / row).saturating_sub(1) {
        for at in y * row + 3..(y + 1) * row - 3 {
            let around = [at - row, at, at + row].map(|at| {
                f32::from(pixels[at - 3]) + f32::from(pixels[at]) + f32::from(pixels[at + 3])
            });
            let sum: f32 = around.iter().sum();
            let sum = sum + (SMOOTH_MIDDLE - 1.0) * f32::from(pixels[at]);
            smooth[at] = (sum / SMOOTH_SUM + 0.5) as u8;
        }
    }
    smooth
}

/// `GaussianBlur` of this deviation, in pixels, over a tenth of the image's shorter side. Beyond its borders the image is mirrored.
pub(super) fn blur(pixels: &mut [u8], width: usize, sigma: f64) {
    let height = pixels.len() / (3 * width);
    let side = width.min(height);
    let half = (side / 20).clamp(1, side.saturating_sub(1).max(1));
    if side <= half {
        return;
    }
    let weights: Vec<f64> = (0..=half)
        .map(|distance| {
            let distance = distance as f64 / sigma;
            libm::exp(-0.5 * distance * distance)
        })
        .collect();
    let sum = 2.0 * weights.iter().sum::<f64>() - weights[0];
    let weights: Vec<f32> = weights.iter().map(|weight| (weight / sum) as f32).collect();
    let values: Vec<f32> = pixels.iter().map(|value| f32::from(*value)).collect();
    // Along rows, then along columns.
    let values = along(&values, width, &weights, (3, 3 * width));
    let values = along(&values, height, &weights, (3 * width, 3));
    for (pixel, value) in pixels.iter_mut().zip(values) {
        *pixel = value.round_ties_even() as u8;
    }
}

/// Sums over neighbours, which are `step` values apart; `lines` are apart by as much as the second number.
fn along(values: &[f32], side: usize, weights: &[f32], (step, line): (usize, usize)) -> Vec<f32> {
    let mut sums = vec![0.0; values.len()];
    let lines = values.len() / (3 * side);
    for start in (0..lines).flat_map(|number| (0..3).map(move |channel| number * line + channel)) {
        for place in 0..side {
            let value = |place: usize| values[start + place * step];
            let mut sum = weights[0] * value(place);
            for (distance, weight) in weights.iter().enumerate().skip(1) {
                let before = place.abs_diff(distance);
                let after = place + distance;
                let after = if after < side {
                    after
                } else {
                    2 * (side - 1) - after
                };
                sum += weight * (value(before) + value(after));
            }
            sums[start + place * step] = sum;
        }
    }
    sums
}

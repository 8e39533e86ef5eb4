//! Colour augmentations that match torchvision's on 8-bit images.

use convoy_common::spec::AugmentSpec;

use super::Canvas;
use crate::sample_rng::SampleRng;

/// Indexes into the strengths of `color_jitter`.
const BRIGHTNESS: usize = 0;
const CONTRAST: usize = 1;
const SATURATION: usize = 2;
const HUE: usize = 3;

/// Luma as Pillow computes it: ITU-R 601-2, in 16-bit fixed point.
pub(crate) fn grey([red, green, blue]: &[u8; 3]) -> u8 {
    let sum = 19_595 * u32::from(*red) + 38_470 * u32::from(*green) + 7_471 * u32::from(*blue);
    // The result is at most 255.
    ((sum + 0x8000) >> 16) as u8
}

/// torchvision's `RandomGrayscale`.
pub(super) fn grayscale(image: &mut Canvas, spec: &AugmentSpec, rng: &mut SampleRng) {
    if rng.chance(spec.grayscale) {
        for pixel in image.pixels.as_chunks_mut().0 {
            *pixel = [grey(pixel); 3];
        }
    }
}

/// torchvision's `ColorJitter`. In random order, scales brightness, contrast and saturation by 1 ±
/// strength, and rotates the hue by ± strength.
pub(super) fn color_jitter(image: &mut Canvas, spec: &AugmentSpec, rng: &mut SampleRng) {
    let (Some(strengths), pixels) = (spec.color_jitter, &mut image.pixels) else {
        return;
    };
    // Shuffle the four adjustments (Fisher-Yates).
    let mut order = [BRIGHTNESS, CONTRAST, SATURATION, HUE];
    for last in (1..order.len()).rev() {
        order.swap(last, rng.below(last as u64 + 1) as usize);
    }
    for adjustment in order {
        let strength = strengths[adjustment];
        // Draw even at strength 0, so that one setting never shifts the random numbers of the
        // others.
        let change = rng.between(-strength, strength);
        if strength == 0.0 {
            continue;
        }
        let factor = (1.0 + change) as f32;
        match adjustment {
            BRIGHTNESS => adjust_brightness(pixels, factor),
            CONTRAST => adjust_contrast(pixels, factor),
            SATURATION => adjust_saturation(pixels, factor),
            _ => rotate_hue(pixels, change as f32),
        }
    }
}

/// Blends with black; see [`blend`].
pub(super) fn adjust_brightness(pixels: &mut [u8], factor: f32) {
    blend_all(pixels, factor, |_| 0.0);
}

/// Blends with the image's mean luma.
pub(super) fn adjust_contrast(pixels: &mut [u8], factor: f32) {
    let mean = mean_grey(pixels);
    blend_all(pixels, factor, |_| mean);
}

/// Blends with the greyscale image.
pub(super) fn adjust_saturation(pixels: &mut [u8], factor: f32) {
    blend_all(pixels, factor, |pixel| f32::from(grey(pixel)));
}

fn blend_all(pixels: &mut [u8], factor: f32, base: impl Fn(&[u8; 3]) -> f32) {
    for pixel in pixels.as_chunks_mut().0 {
        let base = base(pixel);
        *pixel = pixel.map(|value| blend(value, factor, base));
    }
}

/// Moves a value away from `base` (factor above 1) or towards it (below 1).
pub(super) fn blend(value: u8, factor: f32, base: f32) -> u8 {
    let blended = base + factor * (f32::from(value) - base);
    blended.clamp(0.0, 255.0) as u8
}

fn mean_grey(pixels: &[u8]) -> f32 {
    let pixels = pixels.as_chunks().0;
    let sum: u64 = pixels.iter().map(|pixel| u64::from(grey(pixel))).sum();
    // Rounded, as in Pillow.
    (sum as f32 / pixels.len().max(1) as f32 + 0.5).floor()
}

/// Rotates each pixel's hue by `fraction` of the colour circle.
fn rotate_hue(pixels: &mut [u8], fraction: f32) {
    for pixel in pixels.as_chunks_mut().0 {
        let values = pixel.map(f32::from);
        let max = values.iter().copied().fold(0.0, f32::max);
        let min = values.iter().copied().fold(255.0, f32::min);
        let range = max - min;
        if range == 0.0 {
            continue;
        }
        let [red, green, blue] = values;
        // In sixths of the circle, from red.
        let hue = if max == red {
            (green - blue) / range
        } else if max == green {
            2.0 + (blue - red) / range
        } else {
            4.0 + (red - green) / range
        };
        let hue = hue + 6.0 * fraction;
        // Convert back from HSV to RGB. The offsets 5, 3 and 1 select red, green and blue.
        let value = |offset: f32| {
            let sector = (hue + offset).rem_euclid(6.0);
            let weight = (sector.min(4.0 - sector)).clamp(0.0, 1.0);
            (max - range * weight).round() as u8
        };
        *pixel = [5.0, 3.0, 1.0].map(value);
    }
}

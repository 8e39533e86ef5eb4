//! Changes of colours, as torchvision makes them to images of 8 bits, pixel by pixel.

use convoy_common::spec::AugmentSpec;

use super::Canvas;
use crate::draws::Draws;

/// Parts of a change, by the place of their strength.
const BRIGHTNESS: usize = 0;
const CONTRAST: usize = 1;
const SATURATION: usize = 2;
const HUE: usize = 3;

/// Brightness as Pillow has it: ITU-R 601-2, in 16 bits.
pub(crate) fn grey([red, green, blue]: &[u8; 3]) -> u8 {
    let sum = 19_595 * u32::from(*red) + 38_470 * u32::from(*green) + 7_471 * u32::from(*blue);
    // At most 255.
    ((sum + 0x8000) >> 16) as u8
}

/// `RandomGrayscale`.
pub(super) fn grayscale(image: &mut Canvas, spec: &AugmentSpec, draws: &mut Draws) {
    if draws.chance(spec.grayscale) {
        for pixel in image.pixels.as_chunks_mut().0 {
            *pixel = [grey(pixel); 3];
        }
    }
}

/// `ColorJitter`: brightness, contrast, saturation and hue, each changed by a factor around 1 (hue: by a turn) of up to its strength, in an
/// order that is drawn too.
pub(super) fn color_jitter(image: &mut Canvas, spec: &AugmentSpec, draws: &mut Draws) {
    let (Some(strengths), pixels) = (spec.color_jitter, &mut image.pixels) else {
        return;
    };
    let mut order = [BRIGHTNESS, CONTRAST, SATURATION, HUE];
    for last in (1..order.len()).rev() {
        order.swap(last, draws.below(last as u64 + 1) as usize);
    }
    for part in order {
        let strength = strengths[part];
        // Always drawn, so that one strength never changes what another draws.
        let change = draws.between(-strength, strength);
        if strength == 0.0 {
            continue;
        }
        let factor = (1.0 + change) as f32;
        match part {
            BRIGHTNESS => brighten(pixels, factor),
            CONTRAST => add_contrast(pixels, factor),
            SATURATION => saturate(pixels, factor),
            _ => turn_hue(pixels, change as f32),
        }
    }
}

/// Moves an image away from black (factor above 1) or towards it.
pub(super) fn brighten(pixels: &mut [u8], factor: f32) {
    blend_all(pixels, factor, |_| 0.0);
}

/// The same with the mean of its brightness.
pub(super) fn add_contrast(pixels: &mut [u8], factor: f32) {
    let mean = mean_grey(pixels);
    blend_all(pixels, factor, |_| mean);
}

/// The same with its grey version.
pub(super) fn saturate(pixels: &mut [u8], factor: f32) {
    blend_all(pixels, factor, |pixel| f32::from(grey(pixel)));
}

fn blend_all(pixels: &mut [u8], factor: f32, other: impl Fn(&[u8; 3]) -> f32) {
    for pixel in pixels.as_chunks_mut().0 {
        let other = other(pixel);
        *pixel = pixel.map(|value| blend(value, factor, other));
    }
}

/// Moves a value away from `other` (factor above 1) or towards it.
pub(super) fn blend(value: u8, factor: f32, other: f32) -> u8 {
    let blended = other + factor * (f32::from(value) - other);
    blended.clamp(0.0, 255.0) as u8
}

fn mean_grey(pixels: &[u8]) -> f32 {
    let pixels = pixels.as_chunks().0;
    let sum: u64 = pixels.iter().map(|pixel| u64::from(grey(pixel))).sum();
    // Pillow rounds it.
    (sum as f32 / pixels.len().max(1) as f32 + 0.5).floor()
}

/// Turns the hue of each pixel by this share of the circle.
fn turn_hue(pixels: &mut [u8], turn: f32) {
    for pixel in pixels.as_chunks_mut().0 {
        let values = pixel.map(f32::from);
        let most = values.iter().copied().fold(0.0, f32::max);
        let least = values.iter().copied().fold(255.0, f32::min);
        let range = most - least;
        if range == 0.0 {
            continue;
        }
        let [red, green, blue] = values;
        // In sixths of the circle, from red.
        let hue = if most == red {
            (green - blue) / range
        } else if most == green {
            2.0 + (blue - red) / range
        } else {
            4.0 + (red - green) / range
        };
        let hue = hue + 6.0 * turn;
        let value = |offset: f32| {
            let place = (hue + offset).rem_euclid(6.0);
            let share = (place.min(4.0 - place)).clamp(0.0, 1.0);
            (most - range * share).round() as u8
        };
        *pixel = [5.0, 3.0, 1.0].map(value);
    }
}

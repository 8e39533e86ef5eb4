//! Augmentations that remap the intensity levels of each channel, as Pillow's `ImageOps` does.

use convoy_common::spec::AugmentSpec;

use super::Canvas;
use crate::sample_rng::SampleRng;

/// How often each value occurs in a channel.
type Histogram = [u32; 256];

/// torchvision's `RandomAutocontrast`.
pub(super) fn random_autocontrast(image: &mut Canvas, spec: &AugmentSpec, rng: &mut SampleRng) {
    if rng.chance(spec.autocontrast) {
        autocontrast(&mut image.pixels);
    }
}

/// torchvision's `RandomEqualize`.
pub(super) fn random_equalize(image: &mut Canvas, spec: &AugmentSpec, rng: &mut SampleRng) {
    if rng.chance(spec.equalize) {
        equalize(&mut image.pixels);
    }
}

/// Stretches each channel to the whole range.
pub(super) fn autocontrast(pixels: &mut [u8]) {
    apply_lookup_tables(pixels, |counts| {
        let is_present = |count: &u32| *count > 0;
        let min = counts.iter().position(is_present).unwrap_or_default();
        let max = counts.iter().rposition(is_present).unwrap_or_default();
        if max <= min {
            return identity();
        }
        let scale = 255.0 / (max - min) as f64;
        std::array::from_fn(|value| {
            let stretched = (value as f64 - min as f64) * scale;
            stretched.clamp(0.0, 255.0) as u8
        })
    });
}

/// Equalizes the histogram of each channel.
pub(super) fn equalize(pixels: &mut [u8]) {
    apply_lookup_tables(pixels, |counts| {
        let total: u32 = counts.iter().sum();
        // As in Pillow, `step` is the number of pixels per output level, not counting those with
        // the highest value. A value maps to the number of darker pixels divided by `step`,
        // rounded.
        let last_count = counts.iter().rfind(|count| **count > 0);
        let step = (total - last_count.copied().unwrap_or_default()) / 255;
        if step == 0 {
            return identity();
        }
        let mut cumulative = step / 2;
        counts.map(|count| {
            let value = cumulative / step;
            cumulative += count;
            value.min(255) as u8
        })
    });
}

/// Keeps the top `bits` bits of each value.
pub(super) fn posterize(pixels: &mut [u8], bits: u32) {
    let mask = !(0xff_u32 >> bits) as u8;
    pixels.iter_mut().for_each(|value| *value &= mask);
}

/// Inverts the values at or above `threshold`.
pub(super) fn solarize(pixels: &mut [u8], threshold: f64) {
    for value in pixels {
        if f64::from(*value) >= threshold {
            *value = 255 - *value;
        }
    }
}

fn identity() -> [u8; 256] {
    std::array::from_fn(|value| value as u8)
}

/// Remaps each channel with the lookup table that `table` computes from the channel's histogram.
fn apply_lookup_tables(pixels: &mut [u8], table: impl Fn(&Histogram) -> [u8; 256]) {
    let mut counts = [[0; 256]; 3];
    for pixel in pixels.as_chunks::<3>().0 {
        for (counts, value) in counts.iter_mut().zip(pixel) {
            counts[usize::from(*value)] += 1;
        }
    }
    let tables = counts.each_ref().map(table);
    for pixel in pixels.as_chunks_mut::<3>().0 {
        for (table, value) in tables.iter().zip(pixel) {
            *value = table[usize::from(*value)];
        }
    }
}

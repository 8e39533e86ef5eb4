//! Changes that give each value of a channel another one, as Pillow's `ImageOps` makes them.

use convoy_common::spec::AugmentSpec;

use super::Canvas;
use crate::draws::Draws;

/// How often each value occurs in a channel.
type Counts = [u32; 256];

/// `RandomAutocontrast`.
pub(super) fn random_autocontrast(image: &mut Canvas, spec: &AugmentSpec, draws: &mut Draws) {
    if draws.chance(spec.autocontrast) {
        autocontrast(&mut image.pixels);
    }
}

/// `RandomEqualize`.
pub(super) fn random_equalize(image: &mut Canvas, spec: &AugmentSpec, draws: &mut Draws) {
    if draws.chance(spec.equalize) {
        equalize(&mut image.pixels);
    }
}

/// Stretches each channel to the whole range.
pub(super) fn autocontrast(pixels: &mut [u8]) {
    change(pixels, |counts| {
        let is_there = |count: &u32| *count > 0;
        let least = counts.iter().position(is_there).unwrap_or_default();
        let most = counts.iter().rposition(is_there).unwrap_or_default();
        if most <= least {
            return identity();
        }
        let scale = 255.0 / (most - least) as f64;
        std::array::from_fn(|value| {
            let stretched = (value as f64 - least as f64) * scale;
            stretched.clamp(0.0, 255.0) as u8
        })
    });
}

/// Has all values occur about as often, in each channel.
pub(super) fn equalize(pixels: &mut [u8]) {
    change(pixels, |counts| {
        let total: u32 = counts.iter().sum();
        let most = counts.iter().rfind(|count| **count > 0);
        let step = (total - most.copied().unwrap_or_default()) / 255;
        if step == 0 {
            return identity();
        }
        let mut before = step / 2;
        counts.map(|count| {
            let value = before / step;
            before += count;
            value.min(255) as u8
        })
    });
}

/// Leaves so many bits of each value.
pub(super) fn posterize(pixels: &mut [u8], bits: u32) {
    let mask = !(0xff_u32 >> bits) as u8;
    pixels.iter_mut().for_each(|value| *value &= mask);
}

/// Inverts values from this one on.
pub(super) fn solarize(pixels: &mut [u8], from: f64) {
    for value in pixels {
        if f64::from(*value) >= from {
            *value = 255 - *value;
        }
    }
}

fn identity() -> [u8; 256] {
    // Below 256.
    std::array::from_fn(|value| value as u8)
}

fn change(pixels: &mut [u8], table: impl Fn(&Counts) -> [u8; 256]) {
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

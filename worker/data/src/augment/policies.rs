//! torchvision's `RandAugment` and `TrivialAugmentWide`, which draw their operations at random.

use convoy_common::spec::AugmentSpec;

use super::{Canvas, colours, filters, levels};
use crate::sample_rng::SampleRng;

/// Magnitudes are numbered from 0 to this one.
const MAX_MAGNITUDE: u32 = 30;

/// The strength of each operation at [`MAX_MAGNITUDE`].
struct Limits {
    shear: f64,
    translate_px: f64,
    rotate_degrees: f64,
    colour: f64,
    /// Bits that `posterize` removes, out of 8.
    lost_bits: f64,
}

/// Several operations in a row, all of one magnitude.
pub(super) fn rand_augment(image: &mut Canvas, spec: &AugmentSpec, rng: &mut SampleRng) {
    let Some([count, magnitude]) = spec.rand_augment else {
        return;
    };
    let limits = Limits {
        shear: 0.3,
        translate_px: 150.0 / 331.0 * image.width.min(image.height) as f64,
        rotate_degrees: 30.0,
        colour: 0.9,
        lost_bits: 4.0,
    };
    for _ in 0..count {
        random_operation(image, &limits, Some(magnitude), rng);
    }
}

/// One operation of a random magnitude.
pub(super) fn trivial_augment_wide(image: &mut Canvas, spec: &AugmentSpec, rng: &mut SampleRng) {
    let limits = Limits {
        shear: 0.99,
        translate_px: 32.0,
        rotate_degrees: 135.0,
        colour: 0.99,
        lost_bits: 6.0,
    };
    if spec.trivial_augment_wide {
        random_operation(image, &limits, None, rng);
    }
}

/// Draws one of torchvision's 14 operations, its direction and, if none is given, its magnitude.
fn random_operation(
    image: &mut Canvas,
    limits: &Limits,
    magnitude: Option<u32>,
    rng: &mut SampleRng,
) {
    let operation = rng.below(14);
    let sign = if rng.below(2) == 1 { -1.0 } else { 1.0 };
    let magnitude = magnitude.unwrap_or_else(|| rng.below(u64::from(MAX_MAGNITUDE) + 1) as u32);
    let strength = f64::from(magnitude) / f64::from(MAX_MAGNITUDE);
    let signed = |limit: f64| sign * strength * limit;
    let factor = (1.0 + signed(limits.colour)) as f32;
    let lost_bits = (strength * limits.lost_bits).round_ties_even() as u32;
    match operation {
        0 => {} // The identity.
        1 => image.shear_x(signed(limits.shear)),
        2 => image.shear_y(signed(limits.shear)),
        3 => image.translate([signed(limits.translate_px), 0.0]),
        4 => image.translate([0.0, signed(limits.translate_px)]),
        5 => image.rotate(signed(limits.rotate_degrees)),
        6 => colours::adjust_brightness(&mut image.pixels, factor),
        7 => colours::adjust_saturation(&mut image.pixels, factor),
        8 => colours::adjust_contrast(&mut image.pixels, factor),
        9 => filters::sharpen(&mut image.pixels, image.width, factor),
        10 => levels::posterize(&mut image.pixels, 8 - lost_bits),
        11 => levels::solarize(&mut image.pixels, 255.0 * (1.0 - strength)),
        12 => levels::autocontrast(&mut image.pixels),
        _ => levels::equalize(&mut image.pixels),
    }
}

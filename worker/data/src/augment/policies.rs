//! torchvision's `RandAugment` and `TrivialAugmentWide`, which draw their operations at random.

use convoy_common::spec::AugmentSpec;

use super::{Canvas, colours, filters, levels};
use crate::draws::Draws;

/// Magnitudes are numbered from 0 to this one.
const MAX_MAGNITUDE: u32 = 30;

/// What the operations of a policy do at [`MAX_MAGNITUDE`].
struct Limits {
    shear: f64,
    translate_px: f64,
    rotate_degrees: f64,
    colour: f64,
    /// Of the eight of a value.
    lost_bits: f64,
}

/// Several operations in a row, all of one magnitude.
pub(super) fn rand_augment(image: &mut Canvas, spec: &AugmentSpec, draws: &mut Draws) {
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
        random_operation(image, &limits, Some(magnitude), draws);
    }
}

/// One operation of a random magnitude.
pub(super) fn trivial_augment_wide(image: &mut Canvas, spec: &AugmentSpec, draws: &mut Draws) {
    let limits = Limits {
        shear: 0.99,
        translate_px: 32.0,
        rotate_degrees: 135.0,
        colour: 0.99,
        lost_bits: 6.0,
    };
    if spec.trivial_augment_wide {
        random_operation(image, &limits, None, draws);
    }
}

/// Draws one of torchvision's 14 operations, its direction and, if none is given, its magnitude.
fn random_operation(
    image: &mut Canvas,
    limits: &Limits,
    magnitude: Option<u32>,
    draws: &mut Draws,
) {
    let operation = draws.below(14);
    let sign = if draws.below(2) == 1 { -1.0 } else { 1.0 };
    let magnitude = magnitude.unwrap_or_else(|| draws.below(u64::from(MAX_MAGNITUDE) + 1) as u32);
    let share = f64::from(magnitude) / f64::from(MAX_MAGNITUDE);
    let signed = |limit: f64| sign * share * limit;
    let factor = (1.0 + signed(limits.colour)) as f32;
    let lost_bits = (share * limits.lost_bits).round_ties_even() as u32;
    match operation {
        0 => {} // The identity.
        1 => image.shear_x(signed(limits.shear)),
        2 => image.shear_y(signed(limits.shear)),
        3 => image.translate([signed(limits.translate_px), 0.0]),
        4 => image.translate([0.0, signed(limits.translate_px)]),
        5 => image.rotate(signed(limits.rotate_degrees)),
        6 => colours::brighten(&mut image.pixels, factor),
        7 => colours::saturate(&mut image.pixels, factor),
        8 => colours::add_contrast(&mut image.pixels, factor),
        9 => filters::sharpen(&mut image.pixels, image.width, factor),
        10 => levels::posterize(&mut image.pixels, 8 - lost_bits),
        11 => levels::solarize(&mut image.pixels, 255.0 * (1.0 - share)),
        12 => levels::autocontrast(&mut image.pixels),
        _ => levels::equalize(&mut image.pixels),
    }
}

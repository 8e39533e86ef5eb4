//! torchvision's `RandAugment` and `TrivialAugmentWide`: changes that nobody has to choose.

use super::geometry::Frame;
use super::{colours, filters, levels};
use crate::draws::Draws;

/// Strengths are numbered from 0 to this one.
const MOST: u32 = 30;

const CHANGES: [Change; 14] = [
    Change::Nothing,
    Change::ShearX,
    Change::ShearY,
    Change::TranslateX,
    Change::TranslateY,
    Change::Rotate,
    Change::Brightness,
    Change::Color,
    Change::Contrast,
    Change::Sharpness,
    Change::Posterize,
    Change::Solarize,
    Change::AutoContrast,
    Change::Equalize,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Nothing,
    ShearX,
    ShearY,
    TranslateX,
    TranslateY,
    Rotate,
    Brightness,
    Color,
    Contrast,
    Sharpness,
    Posterize,
    Solarize,
    AutoContrast,
    Equalize,
}

/// The strongest changes of a policy.
struct Strongest {
    shear: f64,
    translate_px: f64,
    rotate_degrees: f64,
    colour: f64,
    /// Of the eight of a value.
    lost_bits: f64,
}

/// So many changes in a row, each of this strength.
pub(super) fn rand_augment(
    pixels: &mut [u8],
    frame: &mut Frame,
    [count, magnitude]: [u32; 2],
    draws: &mut Draws,
) {
    let strongest = Strongest {
        shear: 0.3,
        translate_px: 150.0 / 331.0 * frame.width.min(frame.height) as f64,
        rotate_degrees: 30.0,
        colour: 0.9,
        lost_bits: 4.0,
    };
    for _ in 0..count {
        let (change, sign) = draw(draws);
        change.apply(pixels, frame, &strongest, magnitude, sign);
    }
}

/// One change of any strength.
pub(super) fn trivial_augment_wide(pixels: &mut [u8], frame: &mut Frame, draws: &mut Draws) {
    let strongest = Strongest {
        shear: 0.99,
        translate_px: 32.0,
        rotate_degrees: 135.0,
        colour: 0.99,
        lost_bits: 6.0,
    };
    let (change, sign) = draw(draws);
    // At most 30.
    let magnitude = draws.below(u64::from(MOST) + 1) as u32;
    change.apply(pixels, frame, &strongest, magnitude, sign);
}

/// A change, and whether to one side or to the other.
fn draw(draws: &mut Draws) -> (Change, f64) {
    let change = CHANGES[draws.below(CHANGES.len() as u64) as usize];
    let sign = if draws.below(2) == 1 { -1.0 } else { 1.0 };
    (change, sign)
}

impl Change {
    fn apply(
        self,
        pixels: &mut [u8],
        frame: &mut Frame,
        strongest: &Strongest,
        magnitude: u32,
        sign: f64,
    ) {
        let share = f64::from(magnitude) / f64::from(MOST);
        let of = |most: f64| sign * share * most;
        let factor = (1.0 + of(strongest.colour)) as f32;
        match self {
            Self::Nothing => {}
            Self::ShearX => frame.shear_x(pixels, of(strongest.shear)),
            Self::ShearY => frame.shear_y(pixels, of(strongest.shear)),
            Self::TranslateX => {
                frame.translate(pixels, [of(strongest.translate_px), 0.0]);
            }
            Self::TranslateY => {
                frame.translate(pixels, [0.0, of(strongest.translate_px)]);
            }
            Self::Rotate => frame.rotate(pixels, of(strongest.rotate_degrees)),
            Self::Brightness => colours::brighten(pixels, factor),
            Self::Color => colours::saturate(pixels, factor),
            Self::Contrast => colours::add_contrast(pixels, factor),
            Self::Sharpness => filters::sharpen(pixels, frame.width, factor),
            Self::Posterize => {
                let lost = (share * strongest.lost_bits).round_ties_even();
                // At most 6.
                levels::posterize(pixels, 8 - lost as u32);
            }
            Self::Solarize => levels::solarize(pixels, 255.0 * (1.0 - share)),
            Self::AutoContrast => levels::autocontrast(pixels),
            Self::Equalize => levels::equalize(pixels),
        }
    }
}

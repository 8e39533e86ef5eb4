//! What is changed at random about a training image that has its size already, in this order.

use convoy_common::spec::AugmentSpec;

use super::geometry::Frame;
use super::{colours, filters, levels, policies};
use crate::draws::Draws;

/// Deviations of torchvision's `GaussianBlur`, in pixels.
const SIGMAS: [f64; 2] = [0.1, 2.0];

/// Changes an image pixel by pixel. Numbers are drawn for what is asked for only.
pub(super) fn apply(pixels: &mut [u8], frame: &mut Frame, wanted: &AugmentSpec, draws: &mut Draws) {
    if wanted.vertical_flip && draws.below(2) == 1 {
        frame.flip(pixels);
    }
    if let Some(strengths) = wanted.color_jitter {
        colours::jitter(pixels, strengths, draws);
    }
    if is_one_of(wanted.grayscale, draws) {
        colours::make_grey(pixels);
    }
    if wanted.rotation > 0.0 {
        let degrees = draws.between(-wanted.rotation, wanted.rotation);
        frame.rotate(pixels, degrees);
    }
    if is_one_of(wanted.gaussian_blur, draws) {
        let [least, most] = SIGMAS;
        filters::blur(pixels, frame.width, draws.between(least, most));
    }
    if is_one_of(wanted.autocontrast, draws) {
        levels::autocontrast(pixels);
    }
    if is_one_of(wanted.equalize, draws) {
        levels::equalize(pixels);
    }
    if let Some(changes) = wanted.rand_augment {
        policies::rand_augment(pixels, frame, changes, draws);
    }
    if wanted.trivial_augment_wide {
        policies::trivial_augment_wide(pixels, frame, draws);
    }
}

/// Whether this image is one of the share of images that something is done to.
fn is_one_of(share: f64, draws: &mut Draws) -> bool {
    share > 0.0 && share > draws.between(0.0, 1.0)
}

/// `crop_padding` and `flip`, where targets have to follow. For other samples [`Transform`](crate::Transform) does both while it normalises.
pub(super) fn place(pixels: &mut [u8], frame: &mut Frame, wanted: &AugmentSpec, draws: &mut Draws) {
    let padding = u64::from(wanted.crop_padding);
    if padding > 0 {
        let shift = [(); 2].map(|()| draws.below(2 * padding + 1) as f64 - padding as f64);
        frame.translate(pixels, shift);
    }
    if wanted.flip && draws.below(2) == 1 {
        frame.mirror(pixels);
    }
}

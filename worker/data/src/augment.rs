//! The augmentation pipeline shared by all data formats. Runs [`STEPS`] on an image that is already
//! cropped and scaled to the network's input size.
//!
//! `crop_padding` and `flip` come last. [`Transform`](crate::Transform) fuses them with
//! normalisation, unless the targets must be transformed too ([`crop_and_flip`]).

mod colours;
mod filters;
mod geometry;
mod levels;
mod policies;
#[cfg(test)]
mod tests;

use convoy_common::spec::AugmentSpec;

use crate::sample_rng::SampleRng;

pub(crate) use colours::grey;
pub(crate) use geometry::{Canvas, crop_and_flip};

/// The augmentations, in the order in which they are applied.
///
/// **Invariant:** a step that the spec does not enable consumes no random numbers, so adding a step
/// leaves existing jobs bit-identical. A step's random draws never depend on the pixels.
const STEPS: &[fn(&mut Canvas, &AugmentSpec, &mut SampleRng)] = &[
    geometry::vertical_flip,
    colours::color_jitter,
    colours::grayscale,
    geometry::rotation,
    filters::gaussian_blur,
    levels::random_autocontrast,
    levels::random_equalize,
    policies::rand_augment,
    policies::trivial_augment_wide,
];

/// Runs all [`STEPS`] on one training image.
pub(crate) fn apply(image: &mut Canvas, spec: &AugmentSpec, rng: &mut SampleRng) {
    STEPS.iter().for_each(|step| step(image, spec, rng));
}

//! The augmentation pipeline that all data formats share: [`STEPS`], on an image that is cropped
//! and scaled to the network's input size already.
//!
//! `crop_padding` and `flip` come last. [`Transform`](crate::Transform) folds them into
//! normalisation, unless targets have to follow ([`crop_and_flip`]).

mod colours;
mod filters;
mod geometry;
mod levels;
mod policies;
#[cfg(test)]
mod tests;

use convoy_common::spec::AugmentSpec;

use crate::draws::Draws;

pub(crate) use colours::grey;
pub(crate) use geometry::{Canvas, crop_and_flip};

/// The augmentations, in the order in which they are applied.
///
/// **Invariant:** a step whose key is unset draws nothing, so that adding one changes no bits of
/// existing jobs. What it draws never depends on the pixels.
const STEPS: &[fn(&mut Canvas, &AugmentSpec, &mut Draws)] = &[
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
pub(crate) fn apply(image: &mut Canvas, spec: &AugmentSpec, draws: &mut Draws) {
    STEPS.iter().for_each(|step| step(image, spec, draws));
}

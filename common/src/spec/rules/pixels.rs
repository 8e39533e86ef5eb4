//! Cross-field validation of a job spec's `[data.pixels]` and `[data.masks]`.

use super::path;
use crate::diagnostic::Code;
use crate::document::Finding;
use crate::spec::{AugmentSpec, DataFiles, DataSpec, MasksSpec};

pub(super) fn check(data: &DataSpec) -> Vec<Finding> {
    let DataFiles::Images(images) = &data.files else {
        return Vec::new();
    };
    let has_floats = images.pixels.has_floats();
    let colour_finding = check_no_colour_augmentation(&data.augment).filter(|_| has_floats);
    colour_finding
        .into_iter()
        .chain(check_masks(&images.masks))
        .collect()
}

/// Colour augmentations are defined only on 8-bit RGB, not on float pixels.
fn check_no_colour_augmentation(augment: &AugmentSpec) -> Option<Finding> {
    let has_jitter = augment
        .color_jitter
        .is_some_and(|amounts| amounts != [0.0; 4]);
    let keys = [
        ("color_jitter", has_jitter),
        ("grayscale", augment.grayscale > 0.0),
        ("gaussian_blur", augment.gaussian_blur > 0.0),
        ("autocontrast", augment.autocontrast > 0.0),
        ("equalize", augment.equalize > 0.0),
        ("rand_augment", augment.rand_augment.is_some()),
        ("trivial_augment_wide", augment.trivial_augment_wide),
    ];
    let enabled = keys.iter().filter(|(_, is_set)| *is_set);
    let enabled = Vec::from_iter(enabled.map(|(key, _)| *key));
    (!enabled.is_empty()).then(|| {
        let reason = format!(
            "{} only works on 8-bit colours, so it can't be used with data.pixels.value_range or \
             data.pixels.bands",
            enabled.join(", ")
        );
        Finding::key(path("data.augment"), reason)
            .with_code(Code::INVALID_VALUE)
            .note(
                "remove any preset, and use only random_resized_crop, scale_jitter, mosaic, \
             crop_padding, flip, vertical_flip, rotation, erase, mixup and cutmix",
            )
    })
}

fn check_masks(masks: &MasksSpec) -> Option<Finding> {
    let (has_palette, has_levels) = (!masks.palette.is_empty(), !masks.levels.is_empty());
    let is_in_palette = |colour| masks.palette.contains(colour);
    let (key, reason) = match () {
        () if has_palette && has_levels => ("levels", "can't be used with data.masks.palette"),
        () if has_palette && masks.alpha => ("alpha", "can't be used with data.masks.palette"),
        () if masks.threshold.is_some() && (has_palette || has_levels) => (
            "threshold",
            "can't be used with data.masks.palette or data.masks.levels",
        ),
        () if masks.nearest && !has_palette && !has_levels => {
            ("nearest", "needs data.masks.palette or data.masks.levels")
        }
        () if !masks.ignore.is_empty() && !has_palette => ("ignore", "needs data.masks.palette"),
        () if masks.ignore.iter().any(is_in_palette) => (
            "ignore",
            "contains a colour that is also in data.masks.palette",
        ),
        () => return None,
    };
    Some(Finding::value(path(&format!("data.masks.{key}")), reason))
}

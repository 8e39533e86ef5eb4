//! Rules of `format = "images"`.

use super::path;
use crate::document::Finding;
use crate::spec::{AugmentSpec, DataFiles, DataSpec, HeldOut, ImagesSpec, is_remote};

/// Of the images in one folder.
const MOST_HELD_OUT: f64 = 0.9;

pub(super) fn check(data: &DataSpec) -> Vec<Finding> {
    let DataFiles::Images(images) = &data.files else {
        return Vec::new();
    };
    let found = [
        two_test_splits(images),
        two_validation_splits(images),
        nothing_left(images),
        crop_beyond_image(images),
        address_below_root(images),
        two_crops(&data.augment),
    ];
    found.into_iter().flatten().collect()
}

fn two_test_splits(images: &ImagesSpec) -> Option<Finding> {
    images.test.as_ref().and(images.test_share).map(|_| {
        let reason = "data.test names the test split already";
        Finding::value(path("data.test_share"), reason).note("leave one of them out")
    })
}

fn two_validation_splits(images: &ImagesSpec) -> Option<Finding> {
    let twice = images.validation.as_ref().and(images.validation_share);
    twice.map(|_| {
        let reason = "data.validation names the validation split already";
        Finding::value(path("data.validation_share"), reason).note("leave one of them out")
    })
}

/// Shares of one folder leave something to train on.
fn nothing_left(images: &ImagesSpec) -> Option<Finding> {
    let share = |split| match split {
        Some(HeldOut::Share(share)) => share,
        Some(HeldOut::Files(_)) | None => 0.0,
    };
    let taken = share(Some(images.test_split())) + share(images.validation_split());
    (taken > MOST_HELD_OUT).then(|| {
        let reason = format!("test and validation split together would take {taken} of the images");
        Finding::value(path("data.validation_share"), reason)
            .or_at(path("data.test_share"))
            .note(format!(
                "lower one of them: together at most {MOST_HELD_OUT}"
            ))
    })
}

fn crop_beyond_image(images: &ImagesSpec) -> Option<Finding> {
    let (resize, size) = (images.resize(), images.image_size());
    (resize < size).then(|| {
        let reason =
            format!("images of {resize} pixels have no middle of {size} (data.image_size)");
        Finding::value(path("data.resize"), reason)
            .or_at(path("data.image_size"))
            .note(format!("set data.resize to {size} or more"))
    })
}

fn address_below_root(images: &ImagesSpec) -> Option<Finding> {
    let has_address = images
        .clone()
        .members_mut()
        .iter()
        .any(|one| is_remote(one));
    (images.root.is_some() && has_address).then(|| {
        let reason = "the other paths of [data] start from data.root, and one is an address";
        Finding::value(path("data.root"), reason).note("put the address into data.root")
    })
}

fn two_crops(augment: &AugmentSpec) -> Option<Finding> {
    (augment.random_resized_crop.is_some() && augment.places_images()).then(|| {
        let reason =
            "random_resized_crop, which presets set too, does not go with scale_jitter or mosaic";
        Finding::key(path("data.augment"), reason).note("leave one of them out")
    })
}

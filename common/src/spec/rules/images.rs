//! Cross-field validation of a job spec's `[data]` with `format = "images"`.

use super::path;
use crate::diagnostic::Code;
use crate::document::Finding;
use crate::spec::{
    AugmentSpec, Balance, DataFiles, DataSpec, HeldOutSplit, ImagesSpec, JobSpec, is_remote,
};

/// Maximum fraction of the training files that the test and validation splits may take together.
const MAX_HELD_OUT: f64 = 0.9;

pub(super) fn check(data: &DataSpec) -> Vec<Finding> {
    let DataFiles::Images(images) = &data.files else {
        return Vec::new();
    };
    let findings = [
        check_test_split(images),
        check_validation_split(images),
        check_held_out_share(images),
        check_crop_size(images),
        check_no_url_under_root(images),
        check_crop_conflict(&data.augment),
    ];
    findings.into_iter().flatten().collect()
}

pub(super) fn check_streaming(spec: &JobSpec) -> Option<Finding> {
    // Only a job that streams images is checked.
    spec.streaming().filter(|_| spec.raw_data().is_none())?;
    if let Some(local) = spec
        .data_locations()
        .iter()
        .find(|location| !is_remote(location))
    {
        let reason = format!("only remote data can be streamed, but {local:?} is a local path");
        let cure = "upload the data to a bucket, or remove data.stream to read the files directly";
        return Some(Finding::value(path("data.stream"), reason).note(cure));
    }
    (spec.training.balance_classes == Balance::Sampling).then(|| {
        let reason =
            "balanced sampling needs random access to all the data, so it can't be used with \
             data.stream";
        Finding::value(path("training.balance_classes"), reason).note("set it to \"weights\"")
    })
}

fn check_test_split(images: &ImagesSpec) -> Option<Finding> {
    (images.test.is_some() && images.test_share.is_some()).then(|| {
        let reason = "data.test already defines the test split";
        Finding::value(path("data.test_share"), reason).note("remove one of them")
    })
}

fn check_validation_split(images: &ImagesSpec) -> Option<Finding> {
    (images.validation.is_some() && images.validation_share.is_some()).then(|| {
        let reason = "data.validation already defines the validation split";
        Finding::value(path("data.validation_share"), reason).note("remove one of them")
    })
}

/// The held-out splits must leave something to train on.
fn check_held_out_share(images: &ImagesSpec) -> Option<Finding> {
    let share = |split| match split {
        Some(HeldOutSplit::Share(share)) => share,
        Some(HeldOutSplit::Files(_)) | None => 0.0,
    };
    let held_out = share(Some(images.test_split())) + share(images.validation_split());
    (held_out > MAX_HELD_OUT).then(|| {
        let reason = format!(
            "the test and validation shares add up to {held_out}, which leaves too few \
                 training images"
        );
        Finding::value(path("data.validation_share"), reason)
            .or_at(path("data.test_share"))
            .note(format!(
                "lower one of them, so that their sum is at most {MAX_HELD_OUT}"
            ))
    })
}

fn check_crop_size(images: &ImagesSpec) -> Option<Finding> {
    let (resize, size) = (images.resize(), images.image_size());
    (resize < size).then(|| {
        let reason = format!(
            "images resized to {resize} pixels are too small for the centre crop, since \
             data.image_size is {size}"
        );
        Finding::value(path("data.resize"), reason)
            .or_at(path("data.image_size"))
            .note(format!("set data.resize to {size} or more"))
    })
}

fn check_no_url_under_root(images: &ImagesSpec) -> Option<Finding> {
    let has_url = images
        .clone()
        .non_root_paths_mut()
        .iter()
        .any(|location| is_remote(location));
    (images.root.is_some() && has_url).then(|| {
        let reason = "the other paths in [data] must be relative to data.root, but one is a URL";
        Finding::value(path("data.root"), reason).note("move the URL to data.root")
    })
}

fn check_crop_conflict(augment: &AugmentSpec) -> Option<Finding> {
    (augment.random_resized_crop.is_some() && augment.has_random_placement()).then(|| {
        let reason =
            "random_resized_crop (set directly or by a preset) can't be used with scale_jitter or \
             mosaic";
        Finding::key(path("data.augment"), reason)
            .with_code(Code::INVALID_VALUE)
            .note("remove one of them")
    })
}

//! Opens the splits of an image dataset. Samples have the named inputs and targets that a network
//! declares in its [`Task`], or just a class if the network is a classifier.

mod dataset;
pub mod masks;
mod mosaic;
mod samples;
mod streamed;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;

use convoy_common::redaction::redacted_path;
use convoy_common::spec::{
    AugmentSpec, DataLayout, DataSpec, HeldOutSplit, ImagesSpec, MasksSpec, OnBroken, PixelsSpec,
};
use convoy_common::task::{FieldKind, Task};
use convoy_common::trained::TrainedModel;
use samples::Samples;

use super::class_list;
use super::error::{ImagesError, format_names, invalid, quote_truncated, unusable};
use super::listing::Listing;
use super::resolved::ResolvedSpec;
use super::view::View;
use crate::batch::Split;
use crate::dataset::Dataset;
use crate::error::DataError;
use crate::files::{Audit, Files, Subject};
use crate::images::cache::ImageCache;
use crate::splits::Splits;
use crate::transform::Transform;

pub use dataset::TaskDataset;

/// Opens all splits. Without a `declared` task, the network is a classifier with `classes` classes,
/// or with as many as the data have.
pub(crate) fn open(
    files: &Files,
    data: &DataSpec,
    spec: &ImagesSpec,
    classes: Option<u32>,
    declared: Option<&Task>,
) -> Result<Splits, DataError> {
    let resolved = ResolvedSpec::new(files, spec)?;
    let (files, path) = (&resolved.files, &resolved.spec.train);
    let known_classes = declared.map(|task| task.class_names.as_slice());
    let known_classes = known_classes.filter(|names| !names.is_empty());
    let (train, names) = read_training_split(&resolved, declared, known_classes)?;
    let (task, view) = match declared {
        Some(task) => {
            check_channels(path, &spec.pixels, task)?;
            let (augment, pixels) = (data.augment.clone(), (*spec.pixels).clone());
            let view = View::uncropped(task.images, spec.interpolation, augment, pixels);
            (task.clone(), view.with_letterbox(spec.letterbox))
        }
        // A classifier's samples have a label, and no fields.
        None => {
            let task = Task {
                classes: checked_classes(path, &names, classes)?,
                ..Task::default()
            };
            (task, View::from_spec(spec, data))
        }
    };
    if !task.without_image {
        files.check(Subject::Pixels(&train.images, &spec.pixels))?;
    }
    if train.lacks_all_targets(&task) {
        let reason = invalid("no sample has a target, so nothing can be learned")
            .hint("fill in the labels, or name their column in data.labels.columns");
        files.audit.reject_if_strict(unusable(path, reason))?;
    }
    masks::check(files, &train, &task, &spec.masks)?;
    let read = |split| Ok(Samples::read(&resolved, split, declared, Some(&names))?.0);
    let (train, test, validation) = build_splits(&resolved, train, read)?;
    if declared.is_none() && !files.is_sampled() {
        check_several_labels(&files.audit, path, &train.images, &names)?;
    }
    let names = pad_class_names(names, task.classes);
    let normalisation = Transform::evaluation(view.shape(), &data.mean, &data.std)?;
    let dataset = |samples| {
        let dataset = TaskDataset {
            task: task.clone(),
            samples,
            source: files.unaudited(),
            class_names: Arc::clone(&names),
            view: view.clone(),
            cache: ImageCache::new(files),
            normalisation: normalisation.clone(),
            masks: (*spec.masks).clone(),
            on_broken: spec.on_broken,
            blocks: None,
            coalesces_requests: false,
        };
        dataset.with_blocks(spec.streaming()).map(Arc::new)
    };
    let train = dataset(train)?;
    train.check_held_out_shards(&resolved.spec)?;
    let validation = validation.map(dataset).transpose()?;
    Ok(Splits {
        train,
        test: dataset(test)?,
        validation: validation.map(|split| split as Arc<dyn Dataset>),
    })
}

/// Like [`Samples::read`]. If a data check scanned only some shards, classes that occur only in the
/// other splits are added, since the unscanned training shards may contain them.
fn read_training_split(
    resolved: &ResolvedSpec,
    task: Option<&Task>,
    known_classes: Option<&[String]>,
) -> Result<(Samples, Vec<String>), ImagesError> {
    let read = |split, classes: Option<&[String]>| Samples::read(resolved, split, task, classes);
    let (train, mut names) = read(Split::Train, known_classes)?;
    let (spec, is_partial) = (
        &resolved.spec,
        resolved.files.is_sampled() && known_classes.is_none(),
    );
    for (split, path) in [
        (Split::Test, &spec.test),
        (Split::Validation, &spec.validation),
    ] {
        // A split that can't be read with the known names may have other classes. Read it again
        // with its own.
        if is_partial && path.is_some() && read(split, Some(&names)).is_err() {
            let (_, mut others) = read(split, None)?;
            others.retain(|name| !names.contains(name));
            names.append(&mut others);
        }
    }
    Ok((train, names))
}

/// Returns the training, test and validation samples. The last two are either `read` from their own
/// paths, or taken from `train`.
fn build_splits(
    resolved: &ResolvedSpec,
    mut train: Samples,
    read: impl Fn(Split) -> Result<Samples, ImagesError>,
) -> Result<(Samples, Samples, Option<Samples>), ImagesError> {
    let spec = &resolved.spec;
    let require_samples = |split_name, samples: Samples| match samples.len() {
        0 if samples.images.holds_out_archives => {
            let reason = invalid(format!(
                "there are too few shards for a {split_name} split, because data.lazy_index \
                     holds out whole shards"
            ))
            .hint("give each split its own shards, or remove data.lazy_index");
            Err(unusable(&spec.train, reason))
        }
        0 => Err(invalid(format!(
            "{:?} has too few images: the {split_name} split would be empty",
            redacted_path(&spec.train)
        ))
        .hint("add images, or change data.test_share or data.validation_share")
        .into()),
        _ => Ok(samples),
    };
    // Held-out shares are consecutive ranges of the hashes of image names, so they can't overlap.
    let mut taken = 0.0;
    let mut held_out = |split, split_name, source| match source {
        HeldOutSplit::Files(_) => require_samples(split_name, read(split)?),
        HeldOutSplit::Share(share) => {
            let (remaining, samples) = train.split(taken..taken + share);
            (train, taken) = (remaining, taken + share);
            require_samples(split_name, samples)
        }
    };
    let test = held_out(Split::Test, "test", spec.test_split())?;
    let validation = spec
        .validation_split()
        .map(|source| held_out(Split::Validation, "validation", source))
        .transpose()?;
    resolved.files.check(Subject::Dataset(resolved))?;
    Ok((require_samples("training", train)?, test, validation))
}

/// Classes without images have no known name, so they are named by their index.
fn pad_class_names(names: Vec<String>, classes: u32) -> Arc<[String]> {
    let numbers = (names.len()..classes as usize).map(|class| class.to_string());
    names.into_iter().chain(numbers).collect()
}

/// Checks that the data has more than one class and no more than the network's `classes`. Returns
/// the class count to use.
fn checked_classes(
    path: &Path,
    names: &[String],
    classes: Option<u32>,
) -> Result<u32, ImagesError> {
    let path = path.to_path_buf();
    if let [only] = names {
        return Err(ImagesError::one_class(&path, only));
    }
    let found = u32::try_from(names.len()).unwrap_or(u32::MAX);
    match classes {
        Some(classes) if found > classes => Err(invalid(format!(
            "{:?} has {found} classes, but model.classes = {classes}",
            redacted_path(&path)
        ))
        .hint("remove model.classes to get one output per class")
        .into()),
        classes => Ok(classes.unwrap_or(found)),
    }
}

/// Catches data that lists several classes but has images of only one. `train` must not be empty.
fn check_several_labels(
    audit: &Audit,
    path: &Path,
    train: &Listing,
    names: &[String],
) -> Result<(), ImagesError> {
    let (count, first) = (train.len(), train.label(0));
    if (1..count).any(|index| train.label(index) != first) {
        return Ok(());
    }
    let reason = invalid(format!(
        "all {count} training images are of the class {}, so nothing can be learned",
        quote_truncated(&names[first as usize])
    ))
    .hint(
        "add images of other classes, or choose other labels with --column or \
             data.labels.columns",
    );
    audit.reject_if_new_job(unusable(path, reason))
}

fn check_channels(path: &Path, pixels: &PixelsSpec, task: &Task) -> Result<(), ImagesError> {
    let (channels, bands) = (task.images[0], pixels.bands.len());
    if bands == channels || bands == 0 && [1, 3].contains(&channels) {
        return Ok(());
    }
    let reason = invalid(format!(
        "data.pixels.bands must list one band per model input channel (expected {channels}, \
             got {bands})"
    ))
    .hint(format!(
        "set data.pixels.bands = {:?}, or {}",
        Vec::from_iter(1..=channels),
        if task.is_built_in {
            "change the channels in model.input_shape"
        } else {
            "export the model with a different --channels value"
        }
    ));
    Err(unusable(path, reason))
}

impl TaskDataset {
    /// Opens a split of `spec` for a trained model. Images are converted with the model's settings.
    /// So are masks, unless `spec` has its own mask settings.
    ///
    /// # Errors
    /// If the split has no samples, or they lack an input or target.
    pub fn for_model(
        spec: &ImagesSpec,
        split: Split,
        task: Task,
        model: &TrainedModel,
    ) -> Result<Self, DataError> {
        let (input, resolved) = (&model.images, ResolvedSpec::for_split(spec, split)?);
        check_channels(&resolved.spec.train, &input.pixels, &task)?;
        let masks = masks_spec_for_model(&resolved, &task, model)?;
        let view = View::uncropped(
            task.images,
            input.interpolation,
            AugmentSpec::default(),
            input.pixels.clone(),
        )
        .with_letterbox(input.letterbox);
        let (samples, _) = Samples::read(&resolved, split, Some(&task), Some(&model.classes))?;
        let dataset = Self {
            samples: samples.split(resolved.held_out_shares(split)).0,
            cache: ImageCache::new(&resolved.files),
            source: resolved.files,
            task,
            class_names: model.classes.as_slice().into(),
            normalisation: Transform::evaluation(view.shape(), &input.mean, &input.std)?,
            view,
            masks,
            on_broken: OnBroken::Fail,
            blocks: None,
            coalesces_requests: false,
        };
        Ok(dataset.with_blocks(spec.streaming())?)
    }
}

/// Returns the spec's mask settings, or else the model's. A palette is reordered to match the
/// model's classes.
fn masks_spec_for_model(
    resolved: &ResolvedSpec,
    task: &Task,
    model: &TrainedModel,
) -> Result<MasksSpec, ImagesError> {
    let spec = &resolved.spec;
    if *spec.masks == MasksSpec::default() && model.images.masks != MasksSpec::default() {
        return Ok(model.images.masks.clone());
    }
    let (mut masks, has_masks) = (
        (*spec.masks).clone(),
        task.fields()
            .any(|field| matches!(field.kind, FieldKind::Mask { .. })),
    );
    let Some(file) = spec
        .labels
        .class_names
        .as_ref()
        .filter(|_| has_masks && spec.layout == Some(DataLayout::PairedFiles))
    else {
        return Ok(masks);
    };
    let names = class_list::read(&resolved.files, file)?.names;
    // For each class of the model, its index in the dataset's class list.
    let order: Option<Vec<usize>> = model
        .classes
        .iter()
        .map(|class| names.iter().position(|name| name == class))
        .collect();
    let Some(order) = order.filter(|_| names != model.classes) else {
        return Ok(masks);
    };
    // Without a palette, the masks hold the indexes themselves, which can't be reordered here.
    let palette: Option<_> = order
        .iter()
        .map(|index| masks.palette.get(*index).cloned())
        .collect();
    let reason = || {
        format!(
            "this dataset's class order differs from the model's ({}), so the mask values \
             refer to the wrong classes",
            format_names(&model.classes)
        )
    };
    masks.palette = palette.ok_or_else(|| unusable(file, reason()))?;
    Ok(masks)
}

//! Opens datasets whose samples have the named inputs and targets that a network declares in its
//! [`Task`].

mod dataset;
pub(super) mod masks;
mod mosaic;
mod samples;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;

use convoy_common::spec::{
    AugmentSpec, DataFiles, DataLayout, DataSpec, ImagesSpec, MasksSpec, OnBroken, PixelsSpec,
};
use convoy_common::task::{FieldKind, Task};
use convoy_common::trained::TrainedModel;
use samples::Samples;

use super::error::{ImagesError, format_names, unusable};
use super::resolved::ResolvedSpec;
use super::view::View;
use super::{build_splits, class_list, pad_class_names, pixel_stats};
use crate::batch::Split;
use crate::error::DataError;
use crate::files::Files;
use crate::images::cache::ImageCache;
use crate::splits::Splits;
use crate::transform::Transform;

pub use dataset::TaskDataset;

/// Opens all splits.
pub(crate) fn open(files: &Files, data: &DataSpec, task: &Task) -> Result<Splits, DataError> {
    let DataFiles::Images(spec) = &data.files else {
        return Err(ImagesError::TaskNeedsImages.into());
    };
    let resolved = ResolvedSpec::new(files, spec)?;
    let files = &resolved.files;
    let known_classes = Some(task.class_names.as_slice()).filter(|names| !names.is_empty());
    let (train, names) = Samples::read(&resolved, Split::Train, task, known_classes)?;
    check_channels(&resolved.spec.train, &spec.pixels, task)?;
    if !task.without_image {
        pixel_stats::warn_about_lost_data(files, &train.images, &spec.pixels);
    }
    if train.lacks_all_targets(task) {
        let reason = "no sample has a target, so nothing can be learned: fill in the labels, or name their column in data.labels.columns";
        files
            .audit
            .reject_if_strict(unusable(&resolved.spec.train, reason.to_owned()))?;
    }
    masks::check(files, &train, task, &spec.masks)?;
    let read = |split| Ok(Samples::read(&resolved, split, task, Some(&names))?.0);
    let splits = build_splits(&resolved, train, read, Samples::split, |samples| {
        samples.images.len()
    })?;
    let names = pad_class_names(names, task.classes);
    let view = || {
        View::uncropped(
            task.images,
            spec.interpolation,
            data.augment.clone(),
            (*spec.pixels).clone(),
        )
        .with_letterbox(spec.letterbox)
    };
    let normalisation = Transform::evaluation(view().shape(), &data.mean, &data.std)?;
    Ok(splits.into_datasets(|samples| TaskDataset {
        task: task.clone(),
        samples,
        source: resolved.files.unaudited(),
        class_names: Arc::clone(&names),
        view: view(),
        cache: ImageCache::new(&resolved.files),
        normalisation: normalisation.clone(),
        masks: (*spec.masks).clone(),
        on_broken: spec.on_broken,
    }))
}

fn check_channels(path: &Path, pixels: &PixelsSpec, task: &Task) -> Result<(), ImagesError> {
    let (channels, bands) = (task.images[0], pixels.bands.len());
    if bands == channels || bands == 0 && [1, 3].contains(&channels) {
        return Ok(());
    }
    let reason = format!(
        "the network takes {channels} channels, and data.pixels.bands names {bands}: set data.pixels.bands = {:?}, or {}",
        Vec::from_iter(1..=channels),
        if task.is_built_in {
            "change the channels in model.input_shape"
        } else {
            "export the network with other --channels"
        }
    );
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
        let (input, resolved) = (&model.images, ResolvedSpec::new(&Files::default(), spec)?);
        check_channels(&resolved.spec.train, &input.pixels, &task)?;
        let masks = masks_spec_for_model(&resolved, &task, model)?;
        let view = View::uncropped(
            task.images,
            input.interpolation,
            AugmentSpec::default(),
            input.pixels.clone(),
        )
        .with_letterbox(input.letterbox);
        let (samples, _) = Samples::read(&resolved, split, &task, Some(&model.classes))?;
        Ok(Self {
            samples: samples.split(resolved.held_out_shares(split)).0,
            cache: ImageCache::new(&resolved.files),
            source: resolved.files,
            task,
            class_names: model.classes.as_slice().into(),
            normalisation: Transform::evaluation(view.shape(), &input.mean, &input.std)?,
            view,
            masks,
            on_broken: OnBroken::Fail,
        })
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
    let order: Option<Vec<usize>> = model
        .classes
        .iter()
        .map(|class| names.iter().position(|name| name == class))
        .collect();
    let Some(order) = order.filter(|_| names != model.classes) else {
        return Ok(masks);
    };
    let palette: Option<_> = order
        .iter()
        .map(|index| masks.palette.get(*index).cloned())
        .collect();
    let reason = || {
        format!(
            "its classes are not in the order of the model's ({}), so the numbers in the masks mean others",
            format_names(&model.classes)
        )
    };
    masks.palette = palette.ok_or_else(|| unusable(file, reason()))?;
    Ok(masks)
}

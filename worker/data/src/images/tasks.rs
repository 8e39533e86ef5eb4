//! Samples with the named inputs and targets that a network declares ([`Task`]).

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

use super::error::{ImagesError, listed, unusable};
use super::located::Located;
use super::view::View;
use super::{all_names, class_list, contents, split};
use crate::batch::Split;
use crate::error::DataError;
use crate::files::audit;
use crate::images::cache::ImageCache;
use crate::splits::Splits;
use crate::transform::Transform;
pub use dataset::TaskDataset;
use samples::Samples;

/// Opens all splits.
pub(crate) fn open(data: &DataSpec, task: &Task) -> Result<Splits, DataError> {
    let DataFiles::Images(spec) = &data.files else {
        return Err(ImagesError::TaskNeedsImages.into());
    };
    let located = Located::new(spec)?;
    let known = Some(task.class_names.as_slice()).filter(|names| !names.is_empty());
    let (train, names) = Samples::read(&located, Split::Train, task, known)?;
    check_channels(&located.spec.train, &spec.pixels, task)?;
    located.files.scope(|| {
        if !task.without_image {
            contents::note_losses(&train.files, &spec.pixels);
        }
        if train.lacks_all_targets(task) {
            let reason = "no sample has a target, so nothing can be learned: fill in the labels, or name their column in data.labels.columns";
            audit::refuse(unusable(&located.spec.train, reason.to_owned()))?;
        }
        masks::check(&train, task, &spec.masks)
    })?;
    let read = |split| Ok(Samples::read(&located, split, task, Some(&names))?.0);
    let splits = split(&located, train, read, Samples::split, |samples| {
        samples.files.len()
    })?;
    let names = all_names(names, task.classes);
    let view = || {
        View::whole(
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
        source: located.files.clone().unaudited(),
        names: Arc::clone(&names),
        view: view(),
        cache: ImageCache::new(&located.files),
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
    /// A split of `spec` as a trained model takes it. Images are converted as the model says,
    /// and masks too, unless `spec` has keys for them.
    ///
    /// # Errors
    /// If it has no samples, or they lack an input or target.
    pub fn for_model(
        spec: &ImagesSpec,
        split: Split,
        task: Task,
        model: &TrainedModel,
    ) -> Result<Self, DataError> {
        let (input, located) = (&model.images, Located::new(spec)?);
        check_channels(&located.spec.train, &input.pixels, &task)?;
        let masks = located
            .files
            .scope(|| masks_for(&located.spec, &task, model))?;
        let view = View::whole(
            task.images,
            input.interpolation,
            AugmentSpec::default(),
            input.pixels.clone(),
        )
        .with_letterbox(input.letterbox);
        let (samples, _) = Samples::read(&located, split, &task, Some(&model.classes))?;
        Ok(Self {
            samples: samples.split(located.foreign_shares(split)).0,
            cache: ImageCache::new(&located.files),
            source: located.files,
            task,
            names: model.classes.as_slice().into(),
            normalisation: Transform::evaluation(view.shape(), &input.mean, &input.std)?,
            view,
            masks,
            on_broken: OnBroken::Fail,
        })
    }
}

/// The keys of the spec, or else those of the model; a palette in the order of the model's classes.
fn masks_for(
    spec: &ImagesSpec,
    task: &Task,
    model: &TrainedModel,
) -> Result<MasksSpec, ImagesError> {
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
    let names = class_list::read(file)?.names;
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
            listed(&model.classes)
        )
    };
    masks.palette = palette.ok_or_else(|| unusable(file, reason()))?;
    Ok(masks)
}

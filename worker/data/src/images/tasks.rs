//! Samples with the named inputs and targets that a network declares ([`Task`]).

mod dataset;
mod masks;
mod samples;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use convoy_common::spec::{AugmentSpec, DataFiles, DataSpec, ImagesSpec, OnBroken};
use convoy_common::task::Task;
use convoy_common::trained::TrainedModel;

use super::error::ImagesError;
use super::located::Located;
use super::view::View;
use super::{all_names, split};
use crate::batch::Split;
use crate::error::DataError;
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
    let check = || masks::check_foreground(&train, task, &spec.masks);
    located.files.scope(check)?;
    let read = |split| Ok(Samples::read(&located, split, task, Some(&names))?.0);
    let splits = split(&located, train, read, Samples::split, |samples| {
        samples.files.len()
    })?;
    let names = all_names(names, task.classes);
    let view = || View::whole(task.images, spec.interpolation, data.augment.clone());
    let normalisation = Transform::evaluation(view().shape(), &data.mean, &data.std)?;
    Ok(splits.into_datasets(|samples| TaskDataset {
        task: task.clone(),
        samples,
        source: located.files.clone().unaudited(),
        names: Arc::clone(&names),
        view: view(),
        normalisation: normalisation.clone(),
        masks: (*spec.masks).clone(),
        on_broken: spec.on_broken,
    }))
}

impl TaskDataset {
    /// A split of `spec` as a trained model takes it.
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
        let view = View::whole(task.images, input.interpolation, AugmentSpec::default());
        Ok(Self {
            samples: Samples::read(&located, split, &task, Some(&model.classes))?.0,
            source: located.files,
            task,
            names: model.classes.as_slice().into(),
            normalisation: Transform::evaluation(view.shape(), &input.mean, &input.std)?,
            view,
            masks: (*spec.masks).clone(),
            on_broken: OnBroken::Fail,
        })
    }
}

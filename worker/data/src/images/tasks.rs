//! Samples with the named inputs and targets that a network declares ([`Task`]).
//!
//! However a dataset is laid out, it is first read as a table ([`layouts`]), whose cells are parsed and checked when it is opened ([`samples`]).
//! Images and masks are decoded whenever a sample is wanted.

mod boxes;
mod cells;
mod layouts;
mod masks;
mod samples;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use convoy_common::spec::{AugmentSpec, DataFiles, DataSpec, OnBroken};
use convoy_common::task::{Kind, Task};
use convoy_common::trained::TrainedModel;
use image::RgbImage;

use super::error::{Defect, ImagesError};
use super::view::{Placement, View};
use super::{all_names, decode, decoded, split};
use crate::dataset::{Dataset, ImageShape, Sample};
use crate::draws::Draws;
use crate::error::DataError;
use crate::files::Files;
use crate::splits::Splits;
use crate::transform::Transform;
use cells::Cell;
pub use layouts::find_task_splits;
use samples::Samples;

/// One split.
pub struct TaskDataset {
    task: Task,
    samples: Samples,
    source: Files,
    names: Arc<[String]>,
    view: View,
    /// For images beside the first.
    normalisation: Transform,
    on_broken: OnBroken,
}

/// Opens all splits.
pub(crate) fn open(data: &DataSpec, task: &Task) -> Result<Splits, DataError> {
    let DataFiles::Images(spec) = &data.files else {
        return Err(ImagesError::TaskNeedsImages.into());
    };
    let known = Some(task.class_names.as_slice()).filter(|names| !names.is_empty());
    let (train, names) = Samples::read("data.train", &spec.train, task, known)?;
    train.check_masks(task)?;
    let of_path = |key, path: &Path| Ok(Samples::read(key, path, task, Some(&names))?.0);
    let splits = split(spec, train, of_path, Samples::split, |samples| {
        samples.files.len()
    })?;
    let names = all_names(names, task.classes);
    let view = || View::whole(task.images, spec.interpolation, data.augment.clone());
    let normalisation = Transform::evaluation(view().shape(), &data.mean, &data.std)?;
    Ok(splits.into_datasets(|samples| TaskDataset {
        task: task.clone(),
        samples,
        source: Files::current(),
        names: Arc::clone(&names),
        view: view(),
        normalisation: normalisation.clone(),
        on_broken: spec.on_broken,
    }))
}

impl TaskDataset {
    /// The samples at `path` as a trained model takes them; `key` names the path in messages.
    ///
    /// # Errors
    /// If there are none, or they lack an input or target.
    pub fn for_model(
        key: &'static str,
        path: &Path,
        task: Task,
        model: &TrainedModel,
    ) -> Result<Self, DataError> {
        let input = &model.images;
        let view = View::whole(task.images, input.interpolation, AugmentSpec::default());
        Ok(Self {
            samples: Samples::read(key, path, &task, Some(&model.classes))?.0,
            source: Files::current(),
            task,
            names: model.classes.as_slice().into(),
            normalisation: Transform::evaluation(view.shape(), &input.mean, &input.std)?,
            view,
            on_broken: OnBroken::Fail,
        })
    }

    /// The file of a sample's image; without images, its table and line.
    #[must_use]
    pub fn path(&self, index: usize) -> PathBuf {
        self.samples.files.path(index)
    }

    /// Pixels of a sample as the network takes them.
    #[must_use]
    pub fn normalised(&self, pixels: &[u8]) -> Vec<f32> {
        self.normalisation.normalised(pixels)
    }

    pub(super) fn image(&self, index: usize) -> Result<RgbImage, ImagesError> {
        match self.task.without_image {
            true => Ok(RgbImage::new(1, 1)),
            false => decoded(
                &self.path(index),
                self.samples.files.read(index),
                decode::decode,
            ),
        }
    }

    fn sample(&self, index: usize, mut draws: Option<Draws>) -> Result<Sample<'_>, ImagesError> {
        let image = self.image(index)?;
        let mut see = || {
            let seen = self.view.placed(&image, draws.as_mut());
            seen.map_err(|reason| Defect::Image(reason).at(&self.path(index)))
        };
        let (pixels, placement) = see()?;
        let cells = self.task.fields().zip(self.samples.cells(index));
        let fields = cells.map(|(field, cell)| match field.kind == Kind::View {
            true => Ok(self.normalised(&see()?.0)),
            false => self.values(index, &field.kind, cell, &placement),
        });
        Ok(Sample {
            pixels: Cow::Owned(pixels),
            label: self.class(index),
            fields: fields.collect::<Result<_, _>>()?,
        })
    }

    fn values(
        &self,
        index: usize,
        kind: &Kind,
        cell: &Cell,
        placement: &Placement,
    ) -> Result<Vec<f32>, ImagesError> {
        let count = self.task.values(kind);
        Ok(match cell {
            Cell::Missing => vec![kind.missing(); count],
            Cell::Class(label) => vec![label.class as f32],
            Cell::Classes(labels) => {
                let mut values = vec![0.0; count];
                for (label, value) in labels {
                    values[label.class as usize] = *value;
                }
                values
            }
            Cell::Values { values, padding } => values
                .iter()
                .copied()
                .chain(std::iter::repeat(*padding))
                .take(count)
                .collect(),
            Cell::Boxes(objects) => boxes::values(objects, placement, count)
                .map_err(|reason| Defect::Size(reason).at(&self.path(index)))?,
            Cell::File(name) => {
                let path = self.samples.folder.join(name);
                let bytes = decode::read(&path);
                if *kind == Kind::Image {
                    let see = |bytes: &[u8]| self.view.beside(&decode::decode(bytes)?, placement);
                    self.normalised(&decoded(&path, bytes, see)?)
                } else {
                    let (size, classes) = (placement.source, self.task.classes);
                    let read = |bytes: &[u8]| masks::values(bytes, size, kind, classes);
                    placement.mask(&decoded(&path, bytes, read)?)
                }
            }
        })
    }

    /// The first class among its targets: what balanced sampling goes by.
    fn class(&self, index: usize) -> Option<u32> {
        let mut targets = self.samples.cells(index)[self.task.inputs.len()..].iter();
        targets.find_map(|cell| {
            if let Cell::Class(label) = cell {
                Some(label.class)
            } else {
                None
            }
        })
    }

    /// Black, with inputs of zeros and without any target.
    fn left_out(&self) -> Sample<'_> {
        let all = |kind, value| vec![value; self.task.values(kind)];
        let inputs = self.task.inputs.iter().map(|field| all(&field.kind, 0.0));
        let targets = self
            .task
            .targets
            .iter()
            .map(|field| all(&field.kind, field.kind.missing()));
        Sample {
            pixels: Cow::Owned(vec![0; self.shape().values()]),
            label: None,
            fields: inputs.chain(targets).collect(),
        }
    }
}

impl Dataset for TaskDataset {
    fn len(&self) -> usize {
        self.samples.files.len()
    }

    fn shape(&self) -> ImageShape {
        self.view.shape()
    }

    fn classes(&self) -> u32 {
        self.task.classes
    }

    fn class_names(&self) -> &[String] {
        &self.names
    }

    fn notes(&self) -> Vec<String> {
        self.samples.notes(&self.task)
    }

    fn get(&self, index: usize, draws: Option<Draws>) -> Result<Sample<'_>, DataError> {
        if index >= self.len() {
            return Err(DataError::NoSuchSample {
                index,
                samples: self.len(),
            });
        }
        match self.source.scope(|| self.sample(index, draws)) {
            Err(error @ ImagesError::Broken { .. }) if self.on_broken == OnBroken::Skip => {
                tracing::warn!(%error, "left out");
                Ok(self.left_out())
            }
            sample => Ok(sample?),
        }
    }

    fn label(&self, index: usize) -> Result<Option<u32>, DataError> {
        Ok((index < self.len()).then(|| self.class(index)).flatten())
    }

    fn each_file(&self, visit: &mut dyn FnMut(&Path)) {
        if !self.task.without_image {
            self.samples.files.each_file(visit);
        }
        for cell in (0..self.len()).flat_map(|index| self.samples.cells(index)) {
            if let Cell::File(name) = cell {
                visit(&self.samples.folder.join(name));
            }
        }
    }

    /// Over names and all cells: images and masks are not read for it.
    fn index_hash(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key("convoy 2026 samples with fields v1");
        self.samples.files.hash(&mut hasher);
        for index in 0..self.len() {
            self.samples
                .cells(index)
                .iter()
                .for_each(|cell| cell.hash(&mut hasher));
        }
        *hasher.finalize().as_bytes()
    }
}

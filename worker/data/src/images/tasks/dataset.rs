//! A split of samples with the fields of a task. Images and masks are decoded whenever a sample is wanted.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use convoy_common::spec::{MasksSpec, OnBroken};
use convoy_common::task::{FieldKind, Task};
use image::RgbImage;

use super::masks;
use super::samples::Samples;
use crate::dataset::{Dataset, Flaws, ImageShape, Pixels, Sample};
use crate::draws::Draws;
use crate::error::DataError;
use crate::files::Files;
use crate::images::cache::ImageCache;
use crate::images::dataset::decoded;
use crate::images::decode;
use crate::images::error::{Defect, ImagesError};
use crate::images::jpeg;
use crate::images::samples::boxes;
use crate::images::samples::cells::Cell;
use crate::images::view::{Decoded, Frame, Placement, Purpose, View};
use crate::transform::Transform;

/// One split.
pub struct TaskDataset {
    pub(super) task: Task,
    pub(super) samples: Samples,
    pub(super) source: Files,
    pub(super) names: Arc<[String]>,
    pub(super) view: View,
    pub(super) cache: ImageCache,
    /// For images beside the first.
    pub(super) normalisation: Transform,
    pub(super) masks: MasksSpec,
    pub(super) on_broken: OnBroken,
}

impl TaskDataset {
    /// The file of a sample's image; without images, its table and line.
    #[must_use]
    pub fn file(&self, index: usize) -> PathBuf {
        self.samples.files.path(index)
    }

    /// Pixels of a sample as the network takes them.
    #[must_use]
    pub fn normalised(&self, pixels: &Pixels<'_>) -> Vec<f32> {
        self.normalisation.normalised(pixels)
    }

    /// Takes predictions back to an image of this width and height.
    #[must_use]
    pub fn frame(&self, size: (u32, u32)) -> Frame {
        self.view.frame(size)
    }

    /// The boxes or the mask of a sample's target, in pixels of its image file, which has this size.
    ///
    /// # Errors
    /// If they can't be read.
    pub fn original_target(
        &self,
        index: usize,
        target: usize,
        size: (u32, u32),
    ) -> Result<Vec<f32>, ImagesError> {
        let cell = &self.samples.cells(index)[self.task.inputs.len() + target];
        let (kind, placement) = (&self.task.targets[target].kind, Placement::unchanged(size));
        self.source
            .scope(|| self.values(index, kind, cell, &placement))
    }

    pub(crate) fn image(&self, index: usize) -> Result<RgbImage, ImagesError> {
        self.decode(index, Purpose::Original).map(Decoded::into_rgb)
    }

    pub(super) fn decoded(
        &self,
        index: usize,
        purpose: Purpose,
    ) -> Result<Arc<Decoded>, ImagesError> {
        self.cache
            .get(index, purpose, |_| self.decode(index, purpose))
    }

    fn decode(&self, index: usize, purpose: Purpose) -> Result<Decoded, ImagesError> {
        match self.task.without_image {
            true => Ok(RgbImage::new(1, 1).into()),
            false => decoded(
                &self.file(index),
                self.source.scope(|| self.samples.files.read(index)),
                |bytes| self.view.decode(bytes, purpose),
            ),
        }
    }

    fn sample(&self, index: usize, mut draws: Option<Draws>) -> Result<Sample<'_>, ImagesError> {
        let image = self.decoded(index, Purpose::new(draws.as_ref()))?;
        if let Some(draws) = &mut draws
            && self.view.wants_mosaic(draws)
            && let Some(sample) = self.mosaic(index, &image, draws)?
        {
            return Ok(sample);
        }
        let mut see = || {
            let seen = self.view.placed(&image, draws.as_mut());
            seen.map_err(|reason| Defect::Image(reason).at(&self.file(index)))
        };
        let (pixels, placement) = see()?;
        let cells = self.task.fields().zip(self.samples.cells(index));
        let fields = cells.map(|(field, cell)| match field.kind == FieldKind::View {
            true => Ok(self.normalised(&see()?.0)),
            false => self.values(index, &field.kind, cell, &placement),
        });
        Ok(Sample {
            pixels,
            label: self.class(index),
            fields: fields.collect::<Result<_, _>>()?,
            flaws: Flaws {
                is_skipped: false,
                clipped_boxes: self.clipped_boxes(index, placement.source),
            },
        })
    }

    fn clipped_boxes(&self, index: usize, size: (u32, u32)) -> u32 {
        let of_cell = |cell: &Cell| boxes::count_clipped(cell.boxes(), size);
        self.samples.cells(index).iter().map(of_cell).sum()
    }

    pub(super) fn values(
        &self,
        index: usize,
        kind: &FieldKind,
        cell: &Cell,
        placement: &Placement,
    ) -> Result<Vec<f32>, ImagesError> {
        let count = self.task.value_count(kind);
        Ok(match cell {
            Cell::Missing => vec![kind.missing_value(); count],
            Cell::Class(label) => vec![*label as f32],
            Cell::Classes(labels) => {
                let mut values = vec![0.0; count];
                for (label, value) in labels {
                    values[*label as usize] = *value;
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
                .map_err(|reason| Defect::Size(reason).at(&self.file(index)))?,
            Cell::Regions(regions) => {
                let drawn = regions.draw(placement.source, kind);
                placement.mask(&drawn.map_err(|reason| Defect::Size(reason).at(&self.file(index)))?)
            }
            Cell::File(name) => {
                let path = self.samples.folder.join(name);
                let bytes = decode::read(&path);
                if *kind == FieldKind::Image {
                    let see = |bytes: &[u8]| {
                        self.view
                            .beside(&self.view.decode(bytes, Purpose::Original)?, placement)
                    };
                    self.normalised(&decoded(&path, bytes, see)?)
                } else {
                    let (size, task) = (placement.source, &self.task);
                    let read = |bytes: &[u8]| masks::values(bytes, size, kind, task, &self.masks);
                    placement.mask(&decoded(&path, bytes, read)?)
                }
            }
        })
    }

    /// The first class among its targets: what balanced sampling goes by.
    fn class(&self, index: usize) -> Option<u32> {
        let mut targets = self.samples.cells(index)[self.task.inputs.len()..].iter();
        targets.find_map(Cell::class)
    }

    /// Black, with inputs of zeros and without any target.
    fn left_out(&self) -> Sample<'_> {
        let all = |kind, value| vec![value; self.task.value_count(kind)];
        let inputs = self.task.inputs.iter().map(|field| all(&field.kind, 0.0));
        let targets = self
            .task
            .targets
            .iter()
            .map(|field| all(&field.kind, field.kind.missing_value()));
        Sample {
            pixels: vec![0; self.shape().values()].into(),
            label: None,
            fields: inputs.chain(targets).collect(),
            flaws: Flaws {
                is_skipped: true,
                ..Flaws::default()
            },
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

    fn has_floats(&self) -> bool {
        self.view.has_floats()
    }

    fn is_truncated(&self, index: usize) -> bool {
        let read = || self.source.scope(|| self.samples.files.read(index));
        !self.task.without_image && read().is_ok_and(|bytes| jpeg::lacks_blocks(&bytes))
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

    fn path(&self, index: usize) -> Option<PathBuf> {
        (index < self.len()).then(|| self.file(index))
    }

    fn each_file(&self, visit: &mut dyn FnMut(&Path)) {
        let visit = &mut self.source.outside_archives(visit);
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

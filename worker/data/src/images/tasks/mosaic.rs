//! Mosaic augmentation: combines four training samples into one, including their boxes and masks.

use convoy_common::spec::OnBroken;
use convoy_common::task::{BOX_VALUES, FieldKind, MISSING};

use super::TaskDataset;
use crate::dataset::{Dataset, Sample, SampleIssues};
use crate::images::error::{Defect, ImagesError};
use crate::images::samples::boxes::PADDING;
use crate::images::view::{DecodePurpose, DecodedImage};
use crate::sample_rng::SampleRng;
use crate::stream::order::Window;

impl TaskDataset {
    /// Combines sample `index`, already decoded as `image`, with three random samples. Returns
    /// `None` if one of the four is skipped or has missing boxes, or if there are too many boxes in
    /// total.
    pub(super) fn mosaic(
        &self,
        index: usize,
        image: &DecodedImage,
        rng: &mut SampleRng,
        window: Option<&Window<'_>>,
    ) -> Result<Option<Sample<'_>>, ImagesError> {
        match self.compose_mosaic(index, image, rng, window) {
            Err(ImagesError::Broken { .. }) if self.on_broken == OnBroken::Skip => Ok(None),
            sample => sample,
        }
    }

    fn compose_mosaic(
        &self,
        index: usize,
        image: &DecodedImage,
        rng: &mut SampleRng,
        window: Option<&Window<'_>>,
    ) -> Result<Option<Sample<'_>>, ImagesError> {
        let mut random_index = || match window {
            Some(window) => window.sample(rng.below(window.samples())) as usize,
            None => rng.below(self.len() as u64) as usize,
        };
        let indexes = [index, random_index(), random_index(), random_index()];
        let [second, third, fourth] =
            [1, 2, 3].map(|tile| self.decode_cached(indexes[tile], DecodePurpose::Training));
        let composed = self
            .view
            .mosaic([image, &*second?, &*third?, &*fourth?], rng);
        let (pixels, placements) =
            composed.map_err(|reason| Defect::Image(reason).into_error(&self.file(index)))?;
        let mut fields = Vec::new();
        for (column, field) in self.task.fields().enumerate() {
            let tiles = indexes.iter().zip(&placements).map(|(index, placement)| {
                let cell = &self.samples.cells(self.samples.row(*index)?)[column];
                self.field_values(*index, &field.kind, cell, placement)
            });
            let tiles: Vec<_> = tiles.collect::<Result<_, _>>()?;
            fields.push(match field.kind {
                FieldKind::Boxes { length, .. } => merge_boxes(&tiles, length),
                FieldKind::Mask { .. } => tiles.into_iter().reduce(merge_masks),
                // `Task::check_spec` rejects mosaics for these kinds.
                FieldKind::Class
                | FieldKind::Classes
                | FieldKind::Instances { .. }
                | FieldKind::Text { .. }
                | FieldKind::Numbers { .. }
                | FieldKind::Image
                | FieldKind::View => None,
            });
        }
        // If any field could not be merged, there is no mosaic.
        let fields: Option<_> = fields.into_iter().collect();
        Ok(fields.map(|fields| Sample {
            pixels,
            label: None,
            fields,
            issues: SampleIssues::default(),
        }))
    }
}

/// Joins the boxes of all tiles and pads them to `length` rows. Returns `None` if they don't fit,
/// or if a tile's boxes are missing.
fn merge_boxes(tiles: &[Vec<f32>], length: usize) -> Option<Vec<f32>> {
    let rows = tiles
        .iter()
        .flat_map(|rows| rows.as_chunks::<BOX_VALUES>().0);
    let mut rows = Vec::from_iter(rows.copied().filter(|row| *row != PADDING));
    if rows.len() > length || rows.contains(&[MISSING; BOX_VALUES]) {
        return None;
    }
    rows.resize(length, PADDING);
    Some(rows.into_flattened())
}

/// Each mask is [`MISSING`] outside its tile, which is less than any class, so `max` merges them.
fn merge_masks(mut mask: Vec<f32>, other: Vec<f32>) -> Vec<f32> {
    for (value, other) in mask.iter_mut().zip(other) {
        *value = value.max(other);
    }
    mask
}

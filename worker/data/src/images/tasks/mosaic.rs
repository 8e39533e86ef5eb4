//! A training sample that is put together from four, with their boxes and masks.

use convoy_common::spec::OnBroken;
use convoy_common::task::{BOX_VALUES, FieldKind, MISSING};

use super::TaskDataset;
use crate::dataset::{Dataset, Flaws, Sample};
use crate::draws::Draws;
use crate::images::error::{Defect, ImagesError};
use crate::images::samples::boxes::PADDING;
use crate::images::view::{Decoded, Purpose};

impl TaskDataset {
    /// Of sample `index`, whose image is decoded, and three random others. None where the sample
    /// has to stand alone: one of the four is skipped or lacks its boxes, or they have too many.
    pub(super) fn mosaic(
        &self,
        index: usize,
        image: &Decoded,
        draws: &mut Draws,
    ) -> Result<Option<Sample<'_>>, ImagesError> {
        match self.joined(index, image, draws) {
            Err(ImagesError::Broken { .. }) if self.on_broken == OnBroken::Skip => Ok(None),
            sample => sample,
        }
    }

    fn joined(
        &self,
        index: usize,
        image: &Decoded,
        draws: &mut Draws,
    ) -> Result<Option<Sample<'_>>, ImagesError> {
        let mut other = || draws.below(self.len() as u64) as usize;
        let indexes = [index, other(), other(), other()];
        let [second, third, fourth] =
            [1, 2, 3].map(|tile| self.decoded(indexes[tile], Purpose::Training));
        let composed = self
            .view
            .mosaic([image, &*second?, &*third?, &*fourth?], draws);
        let (pixels, placements) =
            composed.map_err(|reason| Defect::Image(reason).at(&self.file(index)))?;
        let mut fields = Vec::new();
        for (column, field) in self.task.fields().enumerate() {
            let tiles = indexes.iter().zip(&placements).map(|(index, placement)| {
                let cell = &self.samples.cells(*index)[column];
                self.values(*index, &field.kind, cell, placement)
            });
            let tiles: Vec<_> = tiles.collect::<Result<_, _>>()?;
            fields.push(match field.kind {
                FieldKind::Boxes { length, .. } => joined_boxes(&tiles, length),
                FieldKind::Mask { .. } => tiles.into_iter().reduce(joined_masks),
                // `Task::check_spec` refuses mosaics for these.
                FieldKind::Class
                | FieldKind::Classes
                | FieldKind::Instances { .. }
                | FieldKind::Text { .. }
                | FieldKind::Numbers { .. }
                | FieldKind::Image
                | FieldKind::View => None,
            });
        }
        let fields: Option<_> = fields.into_iter().collect();
        Ok(fields.map(|fields| Sample {
            pixels,
            label: None,
            fields,
            flaws: Flaws::default(),
        }))
    }
}

fn joined_boxes(tiles: &[Vec<f32>], length: usize) -> Option<Vec<f32>> {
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

/// Outside its tile each mask is [`MISSING`], which is below all classes.
fn joined_masks(mut mask: Vec<f32>, other: Vec<f32>) -> Vec<f32> {
    for (value, other) in mask.iter_mut().zip(other) {
        *value = value.max(other);
    }
    mask
}

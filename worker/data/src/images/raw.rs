//! IDX and CIFAR images on their way through the augmentation pipeline.

use std::sync::Arc;

use convoy_common::spec::AugmentSpec;

use super::view::View;
use crate::dataset::{Dataset, ImageShape, Sample};
use crate::draws::Draws;
use crate::error::DataError;

struct Augmented {
    raw: Arc<dyn Dataset>,
    view: View,
}

/// A training split of raw pixels with `augment` applied. With crop and flip alone it is `raw`
/// itself, whose bytes go straight from the mapped file to [`Transform`](crate::Transform).
pub(crate) fn augmented(raw: Arc<dyn Dataset>, augment: &AugmentSpec) -> Arc<dyn Dataset> {
    if !augment.needs_pipeline() {
        return raw;
    }
    let view = View::raw(raw.shape(), augment.clone());
    Arc::new(Augmented { raw, view })
}

impl Dataset for Augmented {
    fn len(&self) -> usize {
        self.raw.len()
    }

    fn shape(&self) -> ImageShape {
        self.raw.shape()
    }

    fn classes(&self) -> u32 {
        self.raw.classes()
    }

    fn get(&self, index: usize, draws: Option<Draws>) -> Result<Sample<'_>, DataError> {
        let mut sample = self.raw.get(index, None)?;
        if let Some(draws) = draws {
            sample.pixels = self
                .view
                .of_planes(&sample.pixels.to_bytes(), &draws)
                .into();
        }
        Ok(sample)
    }

    fn index_hash(&self) -> [u8; 32] {
        self.raw.index_hash()
    }
}

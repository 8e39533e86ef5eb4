//! Overlaps batch uploads with computation: a data thread copies each batch to pinned memory, and
//! the step uploads it on a separate stream while the GPU computes the previous batch.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use convoy_data::{Batch, ImageShape, PinnedCopy};
use convoy_torch::{PinnedBuffer, TorchError};

use super::stored::crop_indexes;

pub(super) struct PinnedBatch {
    /// Bytes if the batch has raw (`stored`) images, otherwise floats.
    pub(super) images: PinnedBuffer,
    pub(super) crop_indexes: Option<PinnedBuffer>,
    pub(super) labels: PinnedBuffer,
    pub(super) fields: Vec<PinnedBuffer>,
}

/// The [`PinBatch`](convoy_data::PinBatch) callback for training on a GPU.
#[must_use]
pub fn pin_batch(batch: &Batch, shape: ImageShape) -> PinnedCopy {
    Arc::new(Mutex::new(PinnedBatch::new(batch, shape)))
}

/// Calls `visit` with the batch's pinned copy, or with a new one if it has none.
pub(super) fn with_pinned<R>(
    batch: &Batch,
    shape: ImageShape,
    visit: impl FnOnce(&mut PinnedBatch) -> R,
) -> R {
    match batch.pinned.as_ref().and_then(lock) {
        Some(mut copy) => visit(&mut copy),
        None => visit(&mut PinnedBatch::new(batch, shape)),
    }
}

/// Starts uploading a batch that will be computed later.
pub(crate) fn prefetch(copy: &PinnedCopy, with_images: bool) {
    if let Some(mut copy) = lock(copy) {
        // On failure, the step that needs the batch retries and reports the error.
        let _ = copy.prefetch(with_images);
    }
}

fn lock(copy: &PinnedCopy) -> Option<MutexGuard<'_, PinnedBatch>> {
    let copy = copy.downcast_ref::<Mutex<PinnedBatch>>()?;
    Some(copy.lock().unwrap_or_else(PoisonError::into_inner))
}

impl PinnedBatch {
    fn new(batch: &Batch, shape: ImageShape) -> Self {
        let (images, crop_indexes) = match &batch.stored {
            Some(stored) => (
                PinnedBuffer::new(&stored.pixels),
                crop_indexes(stored, shape),
            ),
            None => (PinnedBuffer::new(&batch.images), None),
        };
        Self {
            images,
            crop_indexes: crop_indexes.as_deref().map(PinnedBuffer::new),
            labels: PinnedBuffer::new(&batch.labels),
            fields: batch
                .fields
                .iter()
                .map(|values| PinnedBuffer::new(values))
                .collect(),
        }
    }

    fn prefetch(&mut self, with_images: bool) -> Result<(), TorchError> {
        if with_images {
            let mut images = self.crop_indexes.iter_mut().chain([&mut self.images]);
            images.try_for_each(PinnedBuffer::prefetch)?;
        }
        let mut targets = self.fields.iter_mut().chain([&mut self.labels]);
        targets.try_for_each(PinnedBuffer::prefetch)
    }
}

//! The tensors that a micro-batch enters the network in.

mod pinned;
mod stored;

use convoy_common::spec::MemoryFormat;
use convoy_data::{Batch, ImageShape, Layout};
use convoy_torch::{DeviceType, FlatBuffer, PinnedBuffer};
use tch::{Kind, Tensor};

pub use self::pinned::pin_batch;
pub(crate) use self::pinned::prefetch;
use self::pinned::{PinnedBatch, with_pinned};
use self::stored::Tables;
use crate::error::TrainingError;
use crate::memory_format::image_strides;

/// How a pipeline must lay out the images of batches for a trainer of this memory format.
#[must_use]
pub fn layout(format: MemoryFormat) -> Layout {
    match format {
        MemoryFormat::ChannelsLast => Layout::Nhwc,
        MemoryFormat::Contiguous => Layout::Nchw,
    }
}

/// A micro-batch where it is computed.
pub(crate) struct BatchTensors {
    /// `[n, channels, height, width]` in the memory format.
    pub(crate) images: Tensor,
    /// `[n]`.
    pub(crate) labels: Tensor,
    /// [`Batch::fields`], each in one dimension.
    pub(crate) fields: Vec<Tensor>,
}

/// Makes tensors of micro-batches. A CPU uses the same memory for each, so the graph that was
/// computed from one must be gone before the next.
pub(crate) struct Inputs {
    pub(crate) shape: ImageShape,
    format: MemoryFormat,
    processor: DeviceType,
    images: FlatBuffer,
    labels: FlatBuffer,
    /// Those of the latest batch of stored images.
    tables: Option<Tables>,
}

impl Inputs {
    pub(crate) fn new(shape: ImageShape, format: MemoryFormat, processor: DeviceType) -> Self {
        Self {
            shape,
            format,
            processor,
            images: FlatBuffer::zeros(0, Kind::Float),
            labels: FlatBuffer::zeros(0, Kind::Int64),
            tables: None,
        }
    }

    /// On a GPU the images stay undefined unless `with_images`.
    ///
    /// # Panics
    /// If the batch was laid out otherwise: an error of the caller.
    pub(crate) fn fill(
        &mut self,
        batch: &Batch,
        with_images: bool,
    ) -> Result<BatchTensors, TrainingError> {
        assert_eq!(batch.layout, layout(self.format), "layout of a batch");
        if !self.processor.is_gpu() {
            return Ok(self.copy(batch));
        }
        with_pinned(batch, self.shape, |pinned| {
            Ok(BatchTensors {
                images: match with_images {
                    true => self.upload_images(batch, pinned)?,
                    false => Tensor::new(),
                },
                labels: pinned.labels.upload()?,
                fields: pinned
                    .fields
                    .iter_mut()
                    .map(PinnedBuffer::upload)
                    .collect::<Result<_, _>>()?,
            })
        })
    }

    fn upload_images(
        &mut self,
        batch: &Batch,
        pinned: &mut PinnedBatch,
    ) -> Result<Tensor, TrainingError> {
        let (values, shape) = (pinned.images.upload()?, self.batch_shape(batch));
        let Some(stored) = &batch.stored else {
            return Ok(values.as_strided(shape, image_strides(self.format, shape), 0));
        };
        let indexes = pinned
            .crop_indexes
            .as_mut()
            .map(PinnedBuffer::upload)
            .transpose()?;
        self.tables.take_if(|tables| !tables.are_those_of(stored));
        let tables = self.tables.get_or_insert_with(|| Tables::new(stored));
        let images = tables.images(&values, indexes.as_ref(), shape, self.format);
        images.map_err(|source| TrainingError::Torch {
            operation: "normalise images",
            source,
        })
    }

    fn copy(&mut self, batch: &Batch) -> BatchTensors {
        if self.labels.len() < batch.len() {
            // Micro-batches differ by a sample, and the largest need not come first.
            let samples = batch.len() + 1;
            self.images = FlatBuffer::zeros(samples * self.shape.values(), Kind::Float);
            self.labels = FlatBuffer::zeros(samples, Kind::Int64);
        }
        self.images
            .write(0..batch.images.len(), |values: &mut [f32]| {
                values.copy_from_slice(&batch.images);
            });
        self.labels.write(0..batch.len(), |values: &mut [i64]| {
            values.copy_from_slice(&batch.labels);
        });
        let shape = self.batch_shape(batch);
        BatchTensors {
            images: self
                .images
                .view(0, &shape, &image_strides(self.format, shape)),
            labels: self.labels.view(0, &shape[..1], &[1]),
            fields: Vec::from_iter(batch.fields.iter().map(|values| Tensor::from_slice(values))),
        }
    }

    fn batch_shape(&self, batch: &Batch) -> [i64; 4] {
        let image = self.shape;
        [batch.len(), image.channels, image.height, image.width].map(signed)
    }
}

fn signed(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
